# health() names what NATS refuses a subscription that is connected, and the manual's permissions
# cover both forms of an acknowledgement's subject.
use strict;
use warnings;

use OutboxDocs qw(blocks);
use OutboxHealth;
use OutboxStreams qw(ask);
use OutboxSubscribe qw(prepare_handler handled shows sql);
use OutboxTest;
use Test::More;

my ($documented) = grep { /^permissions\b/ } map { $_->{text} } blocks('docs/connecting.md');

sub users
{
	my ($permissions) = @_;

	return "users: [ { user: admin, password: a }\n{ user: outbox, password: o\n$permissions } ]";
}

sub without { my ($subject) = @_; return users($documented =~ s/^.*\Q$subject\E.*\n//mgr) }

foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my $name = defined $program ? 'long_subjects' : 'short_subjects';
	my $nats = OutboxNats->start(program => $program, authorization => without('$JS.ACK.'),
		config => "no_auth_user: admin\n" . (defined $program ? 'feature_flags { js_ack_fc_v2: true }' : ''));
	my $node = new_cluster($name, extra => "outbox.inbox_prefix = '_INBOX_outbox'\noutbox.retry_max_delay = '300ms'\n"
		  . "outbox.nats_url = 'nats://outbox:o\@127.0.0.1:" . $nats->port . "'");
	my $count = 0;
	my $handle = sub { sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')}); return handled(++$count) };
	my $permit = sub { $nats->write_config(authorization => $_[0]); $nats->restart };

	prepare_handler($node);
	create_health_waits($node, 'postgres');
	sql(q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle')});
	shows(q{state = 'active'}, "$name: connected");
	my $before = sql('SELECT now()');
	ok($handle->(), "$name: a message is handled, but may not be acknowledged");
	shows("state = 'active' AND since > '$before'", "$name: the subscription connects again");
	reason('warning', 'subscription_denied', 'JS.ACK');
	ok($handle->(), "$name: later messages are handled all the same");

	$permit->(users($documented));
	my $offset = length($nats->log_content);
	ok($handle->(), "$name: the manual's permissions are granted");
	ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM outbox.health() WHERE reason ~ '^subscription'}, timeout => 20),
		"$name: the warning ends");
	ok(wait_until(20, sub { (ask($nats, 'CONSUMER.INFO.OUTBOX.d')->{ack_floor}{stream_seq} // 0) == $count }), "$name: NATS has the acknowledgement");
	unlike(substr($nats->log_content, $offset), qr/Violation/, "$name: nothing is refused any more");

	$permit->(without('MSG.NEXT'));
	reason('warning', 'subscription_denied', 'MSG.NEXT');
	check_no_crash($node);
	$node->stop;
	$nats->stop;
}

done_testing();
