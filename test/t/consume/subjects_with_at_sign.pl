# Before 2.11.2, nats-server moves a part of a subject with "@" into the reply subject when it passes
# a message to another server. Subscriptions and verify get the whole subject all the same.
use strict;
use warnings;

use OutboxStreams qw(ask);
use OutboxSubscribe qw(prepare_handler handled shows sql);
use OutboxTest;
use OutboxVerify qw(counts_are);
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my @subjects = qw(outbox.before outbox.ann@example.com.created outbox.a@b@c outbox.a@@b outbox.@a outbox.a@.b outbox.end@ outbox.after);

foreach my $variable (q{}, grep { $ENV{$_} } qw(NATS_SERVER_2_10 NEWER_NATS_SERVER))
{
	my $name = lc($variable) || 'default';
	my @program = (program => $ENV{$variable}, jetstream => 0);
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my $store = PostgreSQL::Test::Utils::tempdir('store');

	# Behind a leaf node, every message passes from one server to another, wherever a cluster would put its leaders.
	my $hub = OutboxNats->start(@program, config => qq(jetstream { store_dir: "$store", domain: hub }\nleafnodes { listen: 127.0.0.1:$port }));
	my $leaf = OutboxNats->start(@program, config => qq(leafnodes { remotes: [ { url: "nats-leaf://127.0.0.1:$port" } ] }));
	my $node = new_cluster($name, nats => $leaf, extra => "outbox.jetstream_domain = 'hub'\noutbox.retry_max_delay = '300ms'");

	prepare_handler($node);
	sql("SELECT outbox.enqueue('user', '1', 'changed', '{}', subject => s) FROM unnest(string_to_array('@subjects', ' ')) s");
	wait_published($node, 'postgres') or die 'the events were not published';
	sql(q{SELECT outbox.subscribe('OUTBOX', 'd@e', 'public.handle')});
	ok(handled(scalar(@subjects)), "$name: all messages are handled");
	is(sql(q{SELECT string_agg(subject, ' ' ORDER BY n) FROM effects}), "@subjects", "$name: with their whole subjects");
	ok(wait_until(20, sub { ask($hub, 'CONSUMER.INFO.OUTBOX.d@e')->{ack_floor}{stream_seq} == @subjects }), "$name: all are acknowledged");
	shows('missed = 0 AND doubts = 0', "$name: none is called missed");
	counts_are($node, '', 'OUTBOX checked=' . @subjects, "$name: verify finds all");
	check_no_crash($node);
	$node->stop;
	$_->stop foreach $leaf, $hub;
}

done_testing();
