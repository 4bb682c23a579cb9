# The update of a kit refuses to replace a user's objects, and lets no role read more than before.

use strict;
use warnings;

use List::Util qw(uniq);
use OutboxRelease;
use OutboxSource;
use Test::More;

plan skip_all => 'no build of the releases: that needs the history' unless $ENV{OUTBOX_RELEASES};

my $source = new_source('source');
my $db;

sub owner { return source_sql($source, 'owner', $_[0], $db) }

# Goes on in a new database with the kit of a release.
sub use_release
{
	my ($release) = @_;

	$db = 'from_' . $release =~ tr/./_/r;
	$source->safe_psql('postgres', "CREATE DATABASE $db OWNER owner");
	owner(release_kit($release));
	return;
}

# Returns the errors of an update that follows these statements. Both are rolled back.
sub refusal_after
{
	my ($statements) = @_;

	return ($source->psql($db, "BEGIN; SET ROLE owner; $statements\n\\i " . kit_file()))[2];
}

# The names in the kit's schema. They are taken from the catalogs, so that the kit's own list cannot lack one.
sub names_in
{
	my ($database) = @_;

	return split(/\n/, $source->safe_psql($database, q{
		SELECT relname FROM pg_class WHERE relnamespace = 'outbox'::regnamespace AND relkind IN ('r', 'v', 'c')
		UNION SELECT proname FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace}));
}

# A user may have added to the release's schema what it lacked.
use_release('1.4.0');
foreach my $object (
	'VIEW outbox.events AS TABLE outbox.source_event',
	(map { "TABLE outbox.$_ (database name)" } qw(events adoptions allow_reset source_note)),
	'FUNCTION outbox.grant_reader(role name) RETURNS void BEGIN ATOMIC END',
	'FUNCTION outbox.reset() RETURNS void BEGIN ATOMIC END')
{
	my ($name) = $object =~ /(outbox\.\w+)/;

	like(refusal_after("CREATE $object;"), qr/ERROR: .*names that the kit needs\nDETAIL: .*\Q$name/,
		"the update refuses a user's $object");
}

foreach my $release (newest_release(), '1.6.0', '1.5.0')
{
	use_release($release);
	my %is_released = map { $_ => 1 } names_in($db);
	my @added = sort grep { !$is_released{$_} } names_in('shop');
	my $refusal = refusal_after(join('', map { "CREATE TABLE outbox.$_ ();" } @added));
	my ($detail) = $refusal =~ /ERROR: .*names that the kit needs\nDETAIL: (.*)/;

	cmp_ok(scalar(@added), '>', 50, "the catalogs show what was added since $release") if $release eq '1.5.0';
	like($refusal, @added ? qr/names that the kit needs/ : qr/\A\z/,
		"the update from $release is refused if a user has taken a new name");
	is_deeply([ uniq sort { $a cmp $b } ($detail // '') =~ /\boutbox\.(\w+)/g ], \@added, '... and lists them all');
}

# The kit of 1.5.0 had no queues. A consumer could read any stream through one.
$source->safe_psql('postgres', 'CREATE ROLE auditor LOGIN');
owner(q{SELECT outbox.grant_producer('app'), outbox.grant_consumer('app'), outbox.grant_bridge('sidecar'),
	outbox.grant_reader('auditor'), outbox.grant_operator('auditor')});
my $may = q{SELECT has_function_privilege('app', 'outbox.inbox_accept'::regproc, 'EXECUTE'),
	has_function_privilege('app', 'outbox.subscribe_queue'::regproc, 'EXECUTE'),
	has_function_privilege('auditor', 'outbox.handled_by'::regproc, 'EXECUTE'),
	has_column_privilege('auditor', 'outbox.parked_messages', 'payload', 'SELECT')};
run_kit($source, $db) foreach 1 .. 2;
is(owner($may), 't|f|f|f', 'the update lets no role read more');
owner(q{SELECT outbox.grant_consumer('app'), outbox.grant_reader('auditor')});
run_kit($source, $db);
is(owner($may), 't|t|t|t', 'repeated grants do, and outlast the next update');
owner(q{SELECT outbox.revoke_consumer('app'), outbox.revoke_reader('auditor'), outbox.revoke_operator('auditor')});
is(owner($may), 'f|f|f|f', 'revoking takes all of it');

done_testing();
