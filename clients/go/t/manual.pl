# The commands and the program of docs/go.md lead to a handled event, as printed, in a module outside the checkout.
# The page's other blocks compile beside that program, and its test passes without NATS.
# The module gets the library from "scripts/dist go", and then from a git URL.

use strict;
use warnings;

use Carp;
use IPC::Run;
use OutboxDist;
use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxGo;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_go();

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'");
my $work = PostgreSQL::Test::Utils::tempdir('manual');
my $project = "$work/shop";
my @blocks = blocks('docs/go.md');
my ($program, @fragments) = map { $_->{text} } grep { $_->{language} eq 'go' } @blocks;
my $server = '127.0.0.1:' . $node->port;

local $ENV{GOPROXY} = go_downloads();
local @ENV{qw(GOSUMDB HOME GOMODCACHE)} = ('off', $work, "$work/modules");
local $ENV{GOFLAGS} = "$ENV{GOFLAGS} -modcacherw -vet=off";

sub printed
{
	my ($pattern) = @_;
	my ($text) = grep { $_ =~ $pattern } map { $_->{text} } @blocks or croak "the page has no block with $pattern";

	return $text =~ s/127\.0\.0\.1:5432/$server/r;
}

sub in_project { return [ 'env', '-C', $project, qw(bash -ec), $_[0] ] }

sub check_commands
{
	my ($commands, $name) = @_;
	my $output = '';

	ok(IPC::Run::run(in_project($commands), '<', \'', '>', \$output, '2>&1'), $name) or diag($output);
	return $output;
}

# "go run" would not pass SIGTERM on to its program.
sub check_program
{
	my ($invoices) = @_;
	my ($environment) = printed(qr/go run/) =~ /^(\S+) go run \.$/m;
	my $output = '';
	my $running = IPC::Run::start([ 'env', $environment, go_build($project, '.') ], '<', \'', '>', \$output, '2>&1');

	ok(wait_for_query($node, 'app', "SELECT count(*) = $invoices FROM invoices"), '... the program handles its event');
	$running->signal('TERM');
	ok($running->finish, '... and stops on SIGTERM');
	like($output, qr/^billing order 42$/m, '... after it has printed what the page says');
	return;
}

sub write_source
{
	my ($file, $code) = @_;
	my %path_of = (
		(map { $_ => $_ } qw(context errors os time)), http => 'net/http',
		pgx => 'github.com/jackc/pgx/v5', pgxpool => 'github.com/jackc/pgx/v5/pgxpool',
		outbox => 'pgoutbox.invalid/outbox/v2', map { $_ => "pgoutbox.invalid/outbox/v2/$_" } qw(outboxpgx outboxtest));
	my @imports = map { qq{import "$path_of{$_}"\n} } grep { $code =~ /\b$_\.[A-Z]/ } sort keys %path_of;

	append_to_file("$project/$file", join('', "package main\n", @imports, $code));
	return;
}

sub check_fragments
{
	my ($test) = grep { /^func Test/m } @fragments;
	my $number = 0;
	my $parameters = 'ctx context.Context, pool *pgxpool.Pool, tx pgx.Tx, billing *outbox.Queue[pgx.Tx]';

	append_to_file("$project/main_test.go", $test);
	write_source('block' . ++$number . '.go',
		"func _($parameters) (err error) {\n$_\nreturn\n}")
	  foreach grep { $_ ne $test } @fragments;
	check_commands('go build -o /dev/null', "the page's other $number blocks compile");

	$nats->stop;
	sql(printed(qr/grant_reader/));
	like(check_commands(printed(qr/go test/), 'its test passes without NATS'), qr/^PASS$/m, '... and has run');
	is(sql('SELECT count(*) FROM invoices'), 2, '... and leaves nothing');
	return;
}

# Git takes this address to the repository on the disk.
sub check_git_url
{
	my ($commit) = run_command([ qw(git -C), "$work/outbox", qw(rev-parse HEAD) ]);

	system_or_bail(qw(git config --global --add), "url.file://$work/outbox.insteadOf", $_)
	  foreach map { "$_://git.invalid/outbox" } qw(https git+ssh ssh);
	system_or_bail(qw(rm -r), "$project/third_party");
	check_commands(printed(qr/GOPRIVATE/) =~ s/git\.example\.com/git.invalid/gr =~ s/COMMIT/$commit/r,
		'the library installs from a git URL');
	like(go_or_die($project, qw(list -m pgoutbox.invalid/outbox/v2)),
		qr/=> git\.invalid\S+ v2\S+-\Q@{[ substr($commit, 0, 12) ]}\E$/, '... at that commit');
	return;
}

new_repository("$work/outbox", 'clients/go');
mkdir($project) or die "mkdir: $!";
go_or_die($project, qw(mod init shop));
check_commands(printed(qr{scripts/dist}), 'the library installs from its archive');
ok(-s "$project/third_party/pg-outbox-go/LICENSE", '... with its licence');

$node->safe_psql('postgres', library_set_up()->{database});
use_node($node, 'app');
sql(library_set_up()->{migration} . printed(qr/CREATE TABLE/));

like($program, qr/\Apackage main\n/, 'the first block of Go is a program');
append_to_file("$project/main.go", $program);
is(check_commands('gofmt -d main.go', '... which parses'), '', '... and has the format of gofmt');
check_commands(printed(qr/go run/) =~ s/^.* go run .*$//mr, '... go finds its modules');
check_program(1);

check_git_url();
check_program(2);
is(sql('SELECT DISTINCT order_id, total FROM invoices'), '42|9950', "the invoices have the event's values");

check_fragments();
check_no_crash($node);
done_testing();
