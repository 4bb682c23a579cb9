# The role on call takes each step of docs/runbook.md as printed, with the extension and on a source.

use strict;
use warnings;

use JSON::PP;
use OutboxBridge;
use OutboxDocs;
use OutboxSource;
use OutboxTest;
use Test::More;

my @steps = map { $_->{text} } blocks('docs/runbook.md');

sub limit_messages
{
	my ($nats, $bytes) = @_;

	return $nats->api('STREAM.UPDATE.OUTBOX',
		encode_json({ %{ $nats->stream_config('OUTBOX') }, max_msg_size => $bytes }));
}

sub follow_runbook
{
	my ($edition, $nats, $node) = @_;
	my $owner = $edition eq 'kit' ? 'owner' : 'postgres';
	my $app = sub { source_sql($node, 'app', $_[0]) };
	my $day = $app->('SELECT current_date - 1');
	my %taken;

	# Runs the one step that matches. The page's day stands for the time from yesterday until the replay.
	my $end = 'infinity';
	my $step = sub {
		my ($pattern, $role) = @_;
		my @found = grep { $_ =~ $pattern } @steps;

		die "no single step matches $pattern" if @found != 1;
		$taken{ $found[0] } = 1;
		my $sql = $found[0] =~ s/2026-03-03 23:59:59.999999/$end/r =~ s/2026-03-03/$day/r =~ s/rate => 1000/rate => 10/r;

		return source_sql($node, $role // 'on_call', "SET client_min_messages = warning; $sql");
	};
	my $shows = sub {
		my ($pattern, $expected, $name) = @_;

		ok(wait_until(60, sub { $step->($pattern) =~ $expected }, sub { diag($step->($pattern)) }), "$edition: $name");
	};
	my $published = sub {
		join(' ', map { attribute($_, 'type') } $nats->dump('OUTBOX', "outbox.$_[0].>"));
	};

	$node->safe_psql('shop', 'CREATE ROLE on_call LOGIN');
	$step->(qr/grant_operator/, $owner);
	$app->(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => 'outbox.invoice.>', max_attempts => 1)});
	$shows->(qr/health/, qr/^ok/, 'health is ok at first');

	limit_messages($nats, 2000);
	$app->(qq{SELECT outbox.enqueue_text('order', '$_', 'large', repeat('x', 5000));
	          SELECT outbox.enqueue('order', '$_', 'later', '{}')}) foreach (42, 43);
	$shows->(qr/dead_letters/, qr/\|42\|.*size.*\n.*\|43\|.*size/, 'it lists the dead letters with their errors');
	$shows->(qr/health/, qr/^critical\|aggregates_blocked/, 'health names them');
	limit_messages($nats, -1);
	$step->(qr/redrive/);
	$step->(qr/discard/);
	$shows->(qr/FROM outbox.history\S* '42'\);/, qr/large\|published\n.*later\|published/, 'one is redriven');
	ok(wait_until(60, sub { $published->('order.43') eq 'later' }), "$edition: the other is discarded");
	$shows->(qr/trace/, qr/^event\|large of order 42/, 'it traces an event');

	$app->(q{SELECT outbox.enqueue('invoice', '1', 'sent', '{}')});
	wait_until(60, sub {
		$app->(q{SET client_min_messages = error;
		         SELECT outbox.give_back('billing', event_id, attempt, 'no such account')
		         FROM outbox.receive('billing')});
	});
	$shows->(qr/failing_messages/, qr/^OUTBOX\|billing\|.*\|no such account$/, q{it sees a handler's error});
	is($step->(qr/retry_parked/), 1, "$edition: it retries the message");
	$app->(sprintf(q{SELECT outbox.take('billing', '%s')}, $app->(q{SELECT event_id FROM outbox.receive('billing')})));

	$step->(qr/outbox.pause\(/);
	$shows->(qr/outbox.pauses/, qr/^mail\|\|the provider is down\|on_call$/, 'it pauses');
	$app->(q{SELECT count(outbox.enqueue('mail', '1', 'sent', '{}')) FROM generate_series(1, 40)});
	ok(never_within(1, sub { $published->('mail') }), "$edition: those events wait");
	$step->(qr/outbox.resume/);
	is(source_sql($node, 'on_call', 'SELECT outbox.flush()'), 't', "$edition: it resumes");

	$end = $app->('SELECT now()');
	$app->(q{SELECT outbox.enqueue('mail', '1', 'too_late', '{}')});
	source_sql($node, 'on_call', 'SELECT outbox.flush()');
	like($step->(qr/of_type/), qr/^\|44\n/, "$edition: it counts the events of a time");
	$step->(qr/target_prefix/);
	$shows->(qr/note/, qr/\|running\|[1-9]/, 'it starts their replay');
	$step->(qr/replay_cancel/);
	$shows->(qr/note/, qr/\|cancelled\|/, 'cancels it');
	$step->(qr/replay_resume/);
	$shows->(qr/note/, qr/\|done\|44\|44\|\|$/, 'and resumes it');
	is($nats->info('TUESDAY')->{messages}, 44, "$edition: the stream has those events");

	$shows->(qr/health/, qr/^ok/, 'health is ok at the end');
	is(join(' ', $step->(qr/outbox.requests/) =~ /^[^|]+\|(\w+\|\w+)/gm),
		join(' ', map { "$_|done" } qw(redrive discard pause resume replay replay_cancel replay_resume)),
		'kit: one view has all requests') if $edition eq 'kit';
	is_deeply([ grep { !$taken{$_} && !/outbox.requests/ } @steps ], [], "$edition: no step is left out");
	return;
}

my $nats = OutboxNats->start(monitor => 1);
my $node = new_cluster('main', nats => $nats, create_extension => 0);

add_source($node, kit => 0);
$node->safe_psql('shop', q{CREATE EXTENSION outbox; SELECT outbox.grant_producer('app'), outbox.grant_consumer('app')});
follow_runbook('extension', $nats, $node);
$node->stop;

$nats = OutboxNats->start(monitor => 1);
$node = new_source('source');
bridge_to(new_cluster('sidecar', nats => $nats), 'postgres', $node);
follow_runbook('kit', $nats, $node);

done_testing();
