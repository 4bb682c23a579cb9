# The linter of SQL: plpgsql_check finds nothing in the functions of the files that release 1.4.0 did not have,
# neither in the extension nor in the kit. Functions in the language SQL pass PostgreSQL's own validator.

use strict;
use warnings;

use List::Util qw(none uniq);
use OutboxNode;
use OutboxSource;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# Findings that are no faults, each with its reason. A finding reads "FUNCTION, line N: LEVEL: MESSAGE: DETAIL".
my @ACCEPTED = (
	# plpgsql_check takes a literal such as '{}' for a text.
	qr/: warning: target type is different type than source type: cast "text" value/,
	# Released functions have an argument of this name.
	qr/: warning: name of parameter "table" is reserved keyword/,
	# Handlers call these for each message, and an assignment is much cheaper than PERFORM.
	qr/^(?:receive_for|begin_attempt|take), .*never read variable "ignored"/,
	# For the same reason, in the call that a sidecar makes for each page.
	qr/^source_next, .*never read variable "ignored"/,
	# Stored triggers call it, so its result keeps these columns.
	qr/^adoption_valid_metadata\b.*unmodified OUT variable "(?:subject|content_type)"/,
	# This statement runs only where Citus is installed.
	qr/^citus_tables, .*"pg_catalog.pg_dist_partition" does not exist/,
);

my ($share) = run_command([ 'pg_config', '--sharedir' ]);

plan skip_all => 'plpgsql_check is not installed' unless -e "$share/extension/plpgsql_check.control";
plan skip_all => 'no build of the releases: that needs the history' unless $ENV{OUTBOX_RELEASES};

my $root = checkout() . '/sql';
my $released = "$ENV{OUTBOX_RELEASES}/1.4.0/sql";

sub is_new { my ($file) = @_; return !-e "$released/$file" }

sub defined_in
{
	my ($file) = @_;

	return slurp_file("$root/$file") =~ /^CREATE\s+(?:OR REPLACE\s+)?(?:FUNCTION|PROCEDURE)\s+outbox\.(\w+)/mg;
}

# The functions that a part of the kit copies from the extension, if the part or the copied file is new.
sub borrowed_by
{
	my ($part) = @_;
	my @functions;

	foreach my $line (slurp_file("$root/$part") =~ /^-- \@from (.*)$/mg)
	{
		my ($file, @names) = split(' ', $line);
		my %named = map { $_ => 1 } @names;

		next unless is_new($part) || is_new("install/$file");
		push @functions, grep { !@names || $named{$_} } defined_in("install/$file");
	}
	return @functions;
}

# A trigger function is checked with each table that has it, or else with a table without columns.
my $LINTER = <<'SQL';
CREATE EXTENSION plpgsql_check;
CREATE TABLE no_columns ();
CREATE FUNCTION findings(routine pg_proc) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
    CASE (SELECT lanname FROM pg_language WHERE oid = routine.prolang)
    WHEN 'plpgsql' THEN
        RETURN QUERY
        SELECT DISTINCT concat_ws(': ', concat(routine.proname, ', line ' || f.lineno), f.level, f.message, f.detail)
        FROM (SELECT CASE routine.prorettype WHEN 'trigger'::regtype THEN 'no_columns'::regclass ELSE 0 END) d (relid)
        LEFT JOIN pg_trigger t ON t.tgfoid = routine.oid,
        plpgsql_check_function_tb(routine.oid, coalesce(t.tgrelid, d.relid), fatal_errors => false,
                                  oldtable => t.tgoldtable, newtable => t.tgnewtable) f;
    WHEN 'sql' THEN
        -- CREATE EXTENSION turns this check off.
        PERFORM fmgr_sql_validator(routine.oid);
    ELSE
        RETURN;
    END CASE;
EXCEPTION WHEN OTHERS THEN
    RETURN NEXT format('%s: error: %s', routine.proname, SQLERRM);
END $$;
SQL

# Returns a line for each finding in the functions of these names.
sub findings
{
	my ($schema, @names) = @_;
	my $lines = sql(qq{
		SELECT CASE WHEN p.oid IS NULL THEN name || ': is not installed' ELSE translate(finding, E'\\n', ' ') END
		FROM string_to_table('@names', ' ') name
		LEFT JOIN pg_proc p ON p.proname = name AND p.pronamespace = '$schema'::regnamespace
		LEFT JOIN findings(p) finding ON true
		WHERE p.oid IS NULL OR finding IS NOT NULL
		ORDER BY 1});

	return join("\n", grep { my $line = $_; none { $line =~ $_ } @ACCEPTED } split(/\n/, $lines));
}

sub check_edition
{
	my ($edition, @files) = @_;
	my $count = 0;

	sql($LINTER);
	foreach my $file (@files)
	{
		my @functions = uniq(is_new($file) ? defined_in($file) : (), borrowed_by($file)) or next;

		is(findings('outbox', @functions), '', "$file: @functions");
		$count++;
	}
	ok($count > 0, "$edition has new files");
	return;
}

# Newer versions of plpgsql_check fail if a session loads them while a PL/pgSQL function runs.
my $node = new_cluster('main', extra => "outbox.workers = 0\nsession_preload_libraries = 'plpgsql_check'");

add_source($node);
use_node($node);
check_edition('the extension', slurp_file("$root/order.list") =~ m{^(install/\S+)}mg);
use_node($node, 'shop');
# The functions of these parts run when the extension has taken the kit's place.
my @move = ('source/76-move-access.sql', 'source/77-move-events.sql', 'source/77-move-queues.sql');
my @parts = map { m{/(source/[^/]+)$} } glob("$root/source/*.sql");

check_edition('the kit', grep { my $part = $_; none { $_ eq $part } @move } @parts);
sql('ALTER SCHEMA outbox RENAME TO outbox_kit; CREATE EXTENSION outbox');
is(findings('outbox_kit', defined_in($_)), '', $_) foreach @move;

# ------------------------------------------------- the linter finds faults

sql(<<'SQL');
SET check_function_bodies = off;
CREATE TABLE orders (id integer);
CREATE FUNCTION rare_branch(n integer) RETURNS void LANGUAGE plpgsql
    AS 'BEGIN IF n < 0 THEN DELETE FROM orders WHERE typo = n; END IF; END';
CREATE PROCEDURE leftover() LANGUAGE plpgsql AS 'DECLARE typo integer; BEGIN END';
CREATE FUNCTION plain_sql() RETURNS integer LANGUAGE sql AS 'SELECT typo FROM orders';
CREATE FUNCTION row_trigger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := NEW.typo; RETURN NEW; END';
CREATE TRIGGER each_row BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION row_trigger();
CREATE FUNCTION unused_trigger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM typo; RETURN NULL; END';
CREATE FUNCTION ddl_trigger() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM typo; END';
SQL
foreach my $name (qw(rare_branch leftover plain_sql row_trigger unused_trigger ddl_trigger))
{
	like(findings('public', $name), qr/\A$name\b.*"typo".*\z/, "the one fault of $name() is found");
}
is(findings('public', 'absent'), 'absent: is not installed', 'a function that is missing does not pass');

$node->stop;
done_testing();
