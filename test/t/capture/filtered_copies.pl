# A copy by conditions gets no corrections, so its captures fire before the user's triggers. Where they cannot,
# capture() and lint() say that it can go stale, and their remedy publishes nothing that the conditions keep back.

use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');
use_node($node);
sql(q{CREATE ROLE owner; CREATE ROLE other; GRANT CREATE ON SCHEMA public TO owner;
	SELECT outbox.grant_producer('owner'), outbox.grant_producer('other')});

sub as_owner { my ($query) = @_; return sql("SET ROLE owner; $query") }
sub warnings_of { my ($query) = @_; return error_of("SET ROLE owner; $query") }

sub finding
{
	my ($column, $table) = @_;

	return as_owner("SELECT $column FROM outbox.lint() WHERE object = 'public.$table' AND problem ~ 'whole copy'");
}

sub copy_of
{
	my ($table) = @_;

	return sql(<<"SQL");
SELECT string_agg(concat(aggregate_id, '=', payload ->> 'number'), ' ' ORDER BY aggregate_id)
FROM (SELECT DISTINCT ON (aggregate_id) * FROM outbox.events
      WHERE aggregate_type = '$table' ORDER BY aggregate_id, position DESC) e
WHERE event_type !~ 'deleted'
SQL
}

as_owner(<<'SQL');
CREATE FUNCTION append() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE articles SET number = concat(number, TG_ARGV[0]) WHERE id = NEW.id;
    RETURN NULL;
END $$;
CREATE FUNCTION shown(boolean) RETURNS boolean RETURN $1;
SQL

my $partitioned = 'PARTITION BY LIST (id); CREATE TABLE part PARTITION OF articles DEFAULT';
foreach my $case (
	[ 'a plain table', '', 'articles', 'articles' ],
	[ 'triggers of a partition', $partitioned, 'articles', 'part' ],
	[ 'triggers of the parent', $partitioned, 'part', 'articles' ])
{
	my ($name, $layout, $captured, $triggered) = @$case;

	my $create = "CREATE TABLE articles (id int PRIMARY KEY, is_public boolean, number text) $layout";
	my $triggers = <<"SQL";
CREATE TRIGGER articles_number AFTER INSERT ON $triggered FOR EACH ROW EXECUTE FUNCTION append('A');
CREATE TRIGGER "then a suffix" AFTER INSERT ON $triggered FOR EACH ROW WHEN (NEW.id = 3) EXECUTE FUNCTION append('B')
SQL
	my $stored = "SELECT outbox.capture('$captured', insert_event => 'created', update_event => 'updated',
		condition => 'NEW.is_public')";
	my $removed = "SELECT outbox.capture('$captured', name => 'gone', delete_event => 'deleted',
		condition => 'OLD.is_public')";
	my $drop = 'DELETE FROM articles; SELECT outbox.uncapture(captured, name) FROM outbox.captures; DROP TABLE articles';

	foreach my $steps (
		[ 'the triggers come first', "$triggers; $stored; $removed" ],
		[ 'the captures come first', "$stored; $removed; $triggers" ],
		[ 'a trigger is renamed', "$stored; $removed; $triggers; ALTER TRIGGER articles_number ON $triggered RENAME TO \"0\"" ])
	{
		is(warnings_of("$create; $steps->[1]"), '', "$name, $steps->[0]: nothing warns");
		as_owner('INSERT INTO articles VALUES (1, true), (2, false), (3, true)');
		is(copy_of($captured), '1=A 3=AB', '... and the copy is right');
		as_owner($drop);
	}

	# A condition that calls the user's code may read what the triggers have done, so it stays behind them.
	s/'(\w+\.is_public)'/'public.shown($1)'/ foreach $stored, $removed;
	as_owner("$create; $triggers");
	is(warnings_of($stored), '', "$name: a capture of some operations gets no warning");
	my ($hint) = warnings_of($removed) =~ /WARNING: .*no whole copy: "gone", "main".*HINT:  (.*)/s;
	is($hint, finding('remedy', $captured), '... a filtered copy does, with the remedy of lint()');

	as_owner($_) foreach remedy_statements(finding('remedy', $captured));
	as_owner('INSERT INTO articles VALUES (1, true), (2, false), (3, true)');
	is(copy_of($captured), '1=A 3=AB',
		'... which makes it right, without private rows or another order of triggers');
	is(warnings_of($removed), '', '... and ends the warning');
	as_owner($drop);
}

as_owner(<<'SQL');
CREATE TABLE articles (id int PRIMARY KEY, number text);
CREATE TRIGGER articles_number AFTER INSERT ON articles FOR EACH ROW EXECUTE FUNCTION append('A');
SELECT outbox.capture('articles', 'article');
SELECT outbox.capture('articles', 'article', name => 'numbered', update_event => 'numbered', condition => 'OLD.number IS NULL');
INSERT INTO articles VALUES (1);
SQL
is(sql(q{SELECT string_agg(event_type, ' ' ORDER BY position) FROM outbox.events WHERE aggregate_type = 'article'}),
	'article.created article.updated numbered', 'an older capture still fires before one with a condition');

foreach my $case (
	[ 'id int PRIMARY KEY DEFERRABLE, place int', 1 ],
	[ 'id int UNIQUE DEFERRABLE, place int PRIMARY KEY', 1 ],
	[ 'id int PRIMARY KEY, place int UNIQUE DEFERRABLE', 0 ])
{
	my ($columns, $ids_can_shift) = @$case;
	my $capture = q{SELECT outbox.capture('slots', aggregate_id => '{id}'};

	is(warnings_of("CREATE TABLE slots ($columns); $capture)") . finding('problem', 'slots'),
		'', "$columns: a whole copy has no finding");
	like(warnings_of("$capture, condition => 'true')"), $ids_can_shift ? qr/WARNING: .*deferrable key/ : qr/\A\z/,
		'... with a condition, capture() warns only if rows can exchange their ids');
	like(finding('problem', 'slots'), qr/"main"/, '... and lint() names the capture');
	as_owner(q{SELECT outbox.uncapture('slots'); DROP TABLE slots});
}

as_owner('CREATE TABLE notes (id int PRIMARY KEY)');
like(error_of(q{SET ROLE other; SELECT outbox.capture_check_copy('notes')}), qr/must be owner/,
	'another producer learns nothing of the captures');

check_no_crash($node);
done_testing();
