# The recipe for Spring Modulith moves a running application to NATS, in both editions. The old and the new version
# write at the same time, and the old broker is down when the old version stops. Each committed event reaches one of
# the two brokers.

use strict;
use warnings;

use IO::Handle;
use IPC::Run;
use JSON::PP;
use List::Util qw(uniq);
use OutboxDocs;
use OutboxExamples;
use OutboxJava;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_java();

my ($node) = start_shop(pool_size => 20);
my ($recipe) = page_text('docs/reference/frameworks.md') =~ /^## Spring Modulith\n(.*?)^## /ms;
my ($count_open) = $recipe =~ /(SELECT count.*?);/s or die 'the recipe has no query';
my ($republish) = $recipe =~ /`(spring\.modulith\.\S+=true)`/ or die 'the recipe has no property';
my @old_version = qw(--old-broker --outbox.modulith.enabled=false);
my $log = "$PostgreSQL::Test::Utils::log_path/modulith.log";

# The program runs until stop_version() closes its input.
sub start_version
{
	my @arguments = @_;
	my @command = java_command('spring-tests/boot4', 'pgoutbox.springtests.MovingShop', @arguments);
	my $input = IO::Handle->new;

	return { input => $input, run => IPC::Run::start(\@command, '<pipe', $input, '>>', $log, '2>&1') };
}

sub stop_version
{
	my ($version, $name) = @_;

	close($version->{input}) or die "close: $!";
	return ok($version->{run}->finish, $name);
}

sub await
{
	my ($condition, $name) = @_;

	return ok(within(slack(120), sub { sql("SELECT $condition") eq 't' }), $name);
}

sub await_more
{
	my ($query, $name) = @_;

	return await("($query) > " . (sql($query) + 200), $name);
}

sub move
{
	my $old = start_version(@old_version);
	await_more('SELECT count(*) FROM old_broker', 'the old version publishes');

	my $new = start_version();
	await_more('SELECT count(*) FROM outbox.events', 'the new version enqueues');
	await_more('SELECT count(*) FROM old_broker', '... while the old one goes on');

	sql('REVOKE INSERT ON old_broker FROM shop');
	await("($count_open AND status = 'FAILED') > 20", 'the old broker is down');
	stop_version($old, 'no transaction of the old version has failed');
	sql('GRANT INSERT ON old_broker TO shop');
	cmp_ok(sql($count_open), '>', 20, "the recipe's query finds what is left");

	my $drain = start_version(@old_version, '--writers=0', "--$republish");
	await("($count_open) = 0", 'the old version sends that');
	stop_version($drain, '... and stops');
	stop_version($new, 'no transaction of the new version has failed');
	return;
}

sub check_messages
{
	my ($edition) = @_;
	my @committed = sort split(/\n/, sql('SELECT id, generate_series(1, balance) FROM accounts'));

	is(sql("SELECT outbox.flush('" . slack(60) . " s')"), 't', 'all events are published');
	my (%last, @moved, @wrong);
	foreach my $message ($edition->{nats}->dump('OUTBOX', 'outbox.account.>'))
	{
		my $payload = decode_json($message->{payload});
		my ($account, $balance) = delete @$payload{qw(account balance)};

		push @moved, "$account|$balance";
		push @wrong, $message
		  if %$payload
		  || $balance <= ($last{$account} // 0)
		  || $message->{subject} ne "outbox.account.$account.Deposited"
		  || $message->{headers}{balance} ne $balance;
		$last{$account} = $balance;
	}
	is_deeply(\@wrong, [], "the stream has each account's events in order, with their mapping, key and header");

	# Modulith itself can send an event twice.
	my @in_old_broker = uniq(split(/\n/, sql('SELECT account, balance FROM old_broker')));
	is_deeply([ sort(@in_old_broker, @moved) ], \@committed, 'each committed event has reached one broker, and no other');
	return;
}

sub check_edition
{
	my ($edition) = @_;
	my %env = %{ $edition->{environment} };
	local $ENV{OUTBOX_TEST_DATABASE} = "jdbc:postgresql://$env{PGHOST}:$env{PGPORT}/$env{PGDATABASE}"
	  . '?user=shop&prepareThreshold=0&password=' . ($env{PGPASSWORD} =~ tr/ /+/r);

	use_node(@$edition{qw(node db)});
	sql(<<'SQL');
GRANT CREATE ON SCHEMA public TO shop;
CREATE TABLE old_broker (account text, balance bigint);
GRANT INSERT ON old_broker TO shop;
SET ROLE shop;
CREATE TABLE accounts AS SELECT n::text AS id, 0::bigint AS version, 0::bigint AS balance FROM generate_series(0, 9) n;
SQL
	move();
	check_messages($edition);
	return;
}

in_both_editions(\&check_edition);
check_no_crash($node);
done_testing();
