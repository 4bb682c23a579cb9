# OutboxApplication.pm
#
# Draws an application for t/capture/copy_equals_table.pl: a table "t" with its keys, partitions and triggers, the
# captures of its copy and of its business events, and statements that write it. All chance comes from rand().
#
# The column "tag" names a row for all its life, and "moves" counts the changes of its zone. No index has them.

package OutboxApplication;

use strict;
use warnings;

use Exporter 'import';

our @EXPORT_OK = qw(one_of chance);

sub one_of { my @choices = @_; return $choices[ rand @choices ] }
sub chance { my ($share) = @_; return rand() < $share }

my $MOVE = 'zone = (t.zone + 1) % 3, moves = t.moves + 1';
my $RECODE = q{code = nextval('codes')};
my $SURROGATE = 'surrogate int GENERATED ALWAYS AS IDENTITY PRIMARY KEY';

# "key" is the aggregate id. With "lines", an aggregate has several rows, which consumers tell apart by their id.
# With "by_trigger", no index keeps the ids unique. With "by_code", the only unique index has a column that changes.
# With "loses_rows", no lasting key tells a row from its successor, so a consumer's copy can end wrong.
my @LAYOUTS = (
	({ key => 'id', constraint => 'PRIMARY KEY (id)', has_plain_key => 1 }) x 3,
	{ key => 'id', constraint => 'PRIMARY KEY (id) DEFERRABLE' },
	{ key => 'id', constraint => 'PRIMARY KEY (id) INITIALLY DEFERRED' },
	{ key => 'id', constraint => 'PRIMARY KEY (zone, id), UNIQUE (id)', has_plain_key => 1 },
	{ key => 'id', constraint => "$SURROGATE, UNIQUE (id)", has_plain_key => 1 },
	({ key => 'id', constraint => $SURROGATE, index => '(id + 0)' }) x 2,
	{ key => 'id', constraint => 'CHECK (true)', by_trigger => 1, no_index => 1 },
	{ key => 'id,zone', constraint => 'PRIMARY KEY (id, zone)', partitioned => 1 },
	{ key => 'id,zone', constraint => 'PRIMARY KEY (id, zone) INITIALLY DEFERRED', partitioned => 1 },
	{ key => 'id', constraint => 'PRIMARY KEY (id, zone)', partitioned => 1, by_trigger => 1 },
	{ key => 'id', constraint => 'PRIMARY KEY (zone, id)', partitioned => 1, by_trigger => 1 },
	{ key => 'id', constraint => 'PRIMARY KEY (id, zone)', by_trigger => 1, loses_rows => 1 },
	{ key => 'id', constraint => 'CONSTRAINT t_pkey UNIQUE (code)', by_trigger => 1, by_code => 1 },
	{ key => 'id', constraint => 'PRIMARY KEY (code, zone)', partitioned => 1, by_trigger => 1, by_code => 1,
		loses_rows => 1 },
	({ key => 'basket', constraint => 'PRIMARY KEY (id)', lines => 1, has_plain_key => 1 }) x 2,
	{ key => 'basket', constraint => 'PRIMARY KEY (id, zone)', lines => 1, partitioned => 1, by_trigger => 1 });

our $COLUMNS = 'id, zone, basket, n, maker, editor, label, doc, shape';

sub layouts { return @LAYOUTS }

sub draw
{
	my ($class, $version) = @_;
	my $self = bless { %{ one_of($class->layouts) }, version => $version }, $class;

	$self->{virtual} = chance(0.5) && $version >= 18;
	$self->{odd_values} = one_of(qw(none none label doc shape));
	$self->{secrets} = chance(0.4) ? ['password'] : [];
	$self->{all_columns} = [ split(/, /, $COLUMNS), qw(parent code tag moves) ];
	push @{ $self->{all_columns} }, qw(twice number) if !$self->{virtual};
	push @{ $self->{all_columns} }, 'surrogate' if $self->{constraint} =~ /surrogate/;
	$self->{key} = 'number' if $self->{key} eq 'id' && !$self->{index} && chance(0.1);
	$self->{has_copy} = chance(0.88);
	$self->{alarm} = one_of(qw(none none plain_alarm standard_alarm));
	$self->_draw_copy;
	return $self;
}

sub _draw_copy
{
	my ($self) = @_;

	$self->{payload} = one_of(qw(row row row old_values columns changed changed projection),
		$self->{lines} ? ('sum') x 5 : ());
	$self->{is_projected} = $self->{payload} =~ /sum|projection/;
	$self->{columns} = $self->{payload} =~ /columns|changed|projection/
	  ? [ qw(id zone n), $self->{by_code} ? 'tag' : () ] : [ @{ $self->{all_columns} } ];
	# Several captures can share the operations, and only then can a condition name the row.
	$self->{parts} = [ split(/, /, one_of(('insert update delete') x 7,
		'insert, update, delete', 'insert update, delete', 'delete, update insert', 'update delete, insert')) ];
	$self->{watches_n_apart} = $self->{payload} eq 'changed' && chance(0.2);
	$self->{is_split} = @{ $self->{parts} } > 1;
	$self->{filter} = $self->{is_split} && $self->{payload} ne 'sum' && chance(0.25) ? 'id % 2 = 0' : undef;
	$self->{has_idle_condition} = !$self->{filter} && chance($self->{is_projected} ? 0.2 : 0.05);
	$self->{keeps_old_ids} = !$self->{is_projected} && !$self->{filter} && chance(0.15);
	$self->{tables} = ['t'];
	$self->{tables} = one_of(['t'], ['t'], [qw(t_0 t_1 t_2)], [qw(t_0 t_12)])
	  if $self->{partitioned} && !$self->{is_projected};
	return;
}

# Whether the manual promises that the consumer's copy ends with the rows as they are.
sub copy_is_promised
{
	my ($self) = @_;

	return 0 if !$self->{has_copy} || $self->{loses_rows};
	return !$self->{by_code} if $self->{is_projected};
	return 0 if $self->{filter} || $self->{has_idle_condition} || $self->{watches_n_apart};
	return !($self->{is_split} && $self->{payload} eq 'changed');
}

# PostgreSQL refuses to fill a new column while a function with a SQL-standard body uses the table's row type.
sub can_fill_columns { my ($self) = @_; return $self->{alarm} ne 'standard_alarm' }

# Whether a projection refuses writers who have a temporary table with the name of one in the schema.
# A SQL-standard body is no exception here, because it reads a table.
sub refuses_shadows
{
	my ($self) = @_;

	return $self->{is_projected} || $self->{alarm} ne 'none';
}

# ---------------------------------------------------------------- the schema

sub _table
{
	my ($self) = @_;
	my $kept = $self->{virtual} ? 'VIRTUAL' : 'STORED';
	my $action = one_of('CASCADE', 'SET NULL');
	my @columns = (
		'id ' . one_of(qw(int bigint numeric app.code)) . ' NOT NULL', 'zone int NOT NULL',
		(map { "$_ int" } qw(basket n maker editor parent)), 'label text', 'doc json', 'shape shape',
		"code int NOT NULL DEFAULT nextval('codes')", "tag int DEFAULT nextval('tags')", 'moves int DEFAULT 0',
		(map { "$_ text DEFAULT 'secret'" } @{ $self->{secrets} }),
		"twice int GENERATED ALWAYS AS (n * 2) $kept", "number int GENERATED ALWAYS AS (id + 1000) $kept");

	$columns[0] =~ s/app\.code/int/ if $self->{virtual};
	my @sql = 'CREATE TABLE t (' . join(', ', @columns, $self->{constraint}) . ')';
	$sql[0] .= ' PARTITION BY LIST (zone)' if $self->{partitioned};
	# Partitions that are made afterwards number their columns differently.
	@sql = ($sql[0] =~ s/\(/(dropped int, /r, 'ALTER TABLE t DROP dropped') if chance(0.4);
	if ($self->{partitioned})
	{
		push @sql, 'CREATE TABLE t_0 PARTITION OF t FOR VALUES IN (0)',
		  'CREATE TABLE t_12 PARTITION OF t FOR VALUES IN (1, 2) PARTITION BY LIST (zone)',
		  'CREATE TABLE t_1 PARTITION OF t_12 FOR VALUES IN (1)',
		  'CREATE TABLE t_2 (' . join(', ', reverse @columns) . ')', 'ALTER TABLE t_12 ATTACH PARTITION t_2 DEFAULT';
	}
	push @sql, "CREATE UNIQUE INDEX ON t ($self->{index})" if $self->{index};
	push @sql, 'CREATE UNIQUE INDEX ON t (number)'
	  if $self->{key} eq 'number' && !$self->{virtual} && $self->{has_plain_key};
	push @sql, map { "ALTER TABLE t ADD FOREIGN KEY ($_) REFERENCES people ON UPDATE CASCADE ON DELETE $action" }
	  grep { chance(0.5) } qw(maker editor);
	push @sql, "ALTER TABLE t ADD FOREIGN KEY (parent) REFERENCES t (id) ON UPDATE CASCADE ON DELETE $action"
	  if $self->{has_plain_key} && $columns[0] !~ /numeric/ && chance(0.4);
	return @sql;
}

# What a trigger or a function does about the row "r".
sub _reaction
{
	my ($self) = @_;
	my $where = 'WHERE id = ' . one_of('r.id', 'r.id', 'r.id', 'r.id + 1', 'r.id - 1');
	my $insert = 'INSERT INTO t (id, zone, basket, n) SELECT r.id, ' . one_of('r.zone', 1) . ', r.basket, 7'
	  . ' WHERE NOT EXISTS (SELECT FROM t WHERE id = r.id)';
	my $catch = 'EXCEPTION WHEN raise_exception THEN END';

	return one_of(
		(map { 'UPDATE t SET ' . $self->_assignment . " $where" } 1 .. 4),
		"UPDATE t SET n = n + 1 $where; UPDATE t SET " . $self->_assignment . " $where",
		"DELETE FROM t $where", $insert, "DELETE FROM t $where; $insert",
		# Without the outer block, PostgreSQL fails an assertion of its own in a deferred trigger.
		"BEGIN BEGIN DELETE FROM t $where; RAISE 'undo'; $catch; $catch");
}

# Changes the partition key or the unique column of the row "r", or both, and keeps its id.
sub _rekeying
{
	my ($self) = @_;

	return 'UPDATE t SET ' . one_of($MOVE, $self->{by_code} ? ($RECODE, "$MOVE, $RECODE") : ()) . ' WHERE id = r.id';
}

# Triggers fire in the order of their names, so "a" is before those of the capture and "z" after them.
sub _trigger
{
	my ($self, $number) = @_;
	my $name = one_of(qw(a a z)) . $number;
	my $time = one_of(qw(AFTER AFTER AFTER BEFORE));
	my $events = one_of('INSERT', 'UPDATE', 'DELETE', 'INSERT OR UPDATE', 'INSERT OR UPDATE OR DELETE');
	my ($kind, $deferred) = $time eq 'AFTER' && chance(0.15) ? ('CONSTRAINT', 'INITIALLY DEFERRED') : ('', '');
	my $reaction = $time eq 'BEFORE' && chance(0.4) ? 'RETURN NULL' : $self->_reaction;
	($time, $events, $kind, $deferred, $reaction) = ('BEFORE', 'INSERT', '', '', 'RETURN NULL')
	  if $self->{partitioned} && chance(0.2);
	($name, $time, $events, $reaction) = ("a$number", 'AFTER', 'INSERT OR UPDATE', $self->_rekeying)
	  if $self->{by_trigger} && chance(0.4);
	$self->{can_refuse_moves} = 1 if $time eq 'BEFORE' && $events =~ /INSERT/;
	my ($depth, $every) = ($deferred ? 1 : one_of(1, 1, 2), one_of(1, 2, 3));

	return <<"SQL" =~ s/\n\z//r;
CREATE FUNCTION $name() RETURNS trigger LANGUAGE plpgsql AS \$\$
DECLARE r record := coalesce(NEW, OLD);
BEGIN IF r.id < 100 AND r.n % $every = 0 THEN $reaction; END IF; RETURN r; END \$\$;
CREATE $kind TRIGGER $name $time $events ON t $deferred FOR EACH ROW WHEN (pg_trigger_depth() < $depth)
EXECUTE FUNCTION $name()
SQL
}

# A volatile projection that makes an event only for every fourth n. The plain one counts its calls.
sub _alarm
{
	my ($self) = @_;
	my $head = "CREATE FUNCTION $self->{alarm}(text, old t, new t) RETURNS jsonb";
	my $query = q{SELECT jsonb_build_object('id', r.id, 'n', r.n, 'tag', r.tag)}
	  . q{ FROM (SELECT (coalesce(new, old)).id, (coalesce(new, old)).n, (coalesce(new, old)).tag) r}
	  . q{ WHERE r.n % 4 = 0 AND NOT EXISTS (SELECT FROM staging)};

	return if $self->{alarm} eq 'none';
	return "$head BEGIN ATOMIC $query; END" if $self->{alarm} eq 'standard_alarm';
	return "$head LANGUAGE sql SET search_path = app AS \$\$ SELECT nextval('alarm_calls'); $query \$\$";
}

# The type "shape" is like a geometry of PostGIS: its cast to json refuses some values.
sub schema
{
	my ($self) = @_;
	my ($reaction, $volatility) = ($self->_reaction, one_of(qw(STABLE VOLATILE)));
	my $identity = join(', ', 'id', grep { $self->{key} =~ /$_/ } qw(zone basket));

	$self->{home} = one_of(qw(app app private));
	$self->{names_aggregate} = $self->{payload} eq 'sum' && chance(0.5);
	$self->{audits} = $self->{payload} eq 'sum' && $volatility eq 'VOLATILE' && !$self->{names_aggregate};
	my $audit = $self->{audits} ? 'INSERT INTO app.audit TABLE sums' : 'SELECT';
	$volatility .= ' SET search_path = app' if chance(0.4);
	return (<<'TYPES', $self->_table, $self->_alarm, <<"FUNCTIONS", $self->{by_trigger} ? <<'UNIQUE' : ());
CREATE SCHEMA app; CREATE SCHEMA private; CREATE DOMAIN code AS int; CREATE TYPE shape AS ENUM ('point', 'curve');
CREATE FUNCTION shape_json(shape) RETURNS json LANGUAGE plpgsql
AS $$ BEGIN IF $1 = 'curve' THEN RAISE 'curves are not supported'; END IF; RETURN '{"type": "Point"}'; END $$;
CREATE CAST (shape AS json) WITH FUNCTION shape_json;
CREATE TABLE staging (); CREATE TABLE audit (basket text, sum jsonb);
CREATE SEQUENCE codes; CREATE SEQUENCE tags; CREATE SEQUENCE alarm_calls;
CREATE TABLE people (id int PRIMARY KEY); INSERT INTO people VALUES (1), (2)
TYPES
CREATE FUNCTION react(r t) RETURNS int LANGUAGE plpgsql AS \$\$ BEGIN $reaction; RETURN 1; END \$\$;
CREATE FUNCTION holds(int) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN \$1 IS NOT NULL; END';
CREATE FUNCTION $self->{home}.projection(text, old t, new t) RETURNS TABLE (event_type text, payload jsonb)
LANGUAGE sql $volatility AS \$\$
SELECT CASE WHEN t.id IS NULL THEN 't.deleted' ELSE 't.stored' END,
       jsonb_build_object('id', r.id, 'zone', t.zone, 'n', t.n)
FROM (SELECT (coalesce(new, old)).*) r LEFT JOIN app.t USING ($identity) \$\$;
CREATE FUNCTION $self->{home}.sum(text, old t, new t) RETURNS TABLE (aggregate_id text, payload jsonb)
LANGUAGE sql $volatility AS \$\$
WITH sums AS (SELECT DISTINCT b::text, to_jsonb((SELECT coalesce(sum(n), 0) FROM app.t WHERE basket = b))
              FROM unnest(ARRAY[old.basket, new.basket]) b WHERE b IS NOT NULL), audit AS ($audit)
TABLE sums \$\$;
GRANT USAGE ON SCHEMA app TO writer; GRANT ALL ON ALL TABLES IN SCHEMA app TO writer; GRANT ALL ON codes, tags TO writer
FUNCTIONS
CREATE FUNCTION unique_ids() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN ASSERT (SELECT count(*) = count(DISTINCT id) FROM t); RETURN NULL; END';
CREATE TRIGGER "0" AFTER INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION unique_ids()
UNIQUE
}

# They leave the rows from id 100 on alone.
sub triggers { my ($self) = @_; return map { $self->_trigger($_) } 1 .. one_of(0, 1, 1, 2, 3) }

# -------------------------------------------------------------- the captures

# The argument for a payload with all columns that are no secrets, if it needs one.
sub _full_row
{
	my ($self) = @_;

	return @{ $self->{secrets} } ? "except_columns => '{" . join(',', @{ $self->{secrets} }) . "}'" : ();
}

# The argument that gives a capture the columns of the copy.
sub _like_copy
{
	my ($self) = @_;

	return $self->_full_row if $self->{payload} =~ /row|old_values|sum/;
	return "columns => '{" . join(',', @{ $self->{columns} }) . "}'";
}

sub _for_tables
{
	my ($calls, @tables) = @_;

	return 'SELECT ' . join(', ', @$calls) . " FROM unnest('{" . join(',', @tables) . "}'::regclass[]) c";
}

# The calls that capture all changes of these tables. Only "filter" leaves rows out.
sub capture
{
	my ($self, @tables) = @_;
	my $n = one_of(qw(n twice));
	my $watched = join(',', qw(id zone basket), $self->{watches_n_apart} ? () : $n);
	my %payload = (
		old_values => 'old_values => true',
		changed => "changed => '{$watched}'",
		map { $_ => "projection => '$self->{home}.$_'" } qw(projection sum));
	my @options = grep { chance(0.2) } 'unchanged_updates => true', q{subject_column => 'label'},
	  'header_columns => ' . one_of((q{'{"label": "label"}'}) x 4, q{'{}'}, q{'{"a": "n", "A": "n"}'}),
	  q{version_column => 'n'}, 'replicated => true',
	  q{dataschema => 'urn:' || repeat('x', } . one_of(1, 1, 1, 2000) . ')';

	# Some labels are no valid subject or header.
	push @options, q{on_drift => 'warning'} if grep { /label/ } @options;
	my $key = $self->{names_aggregate} ? 'id' : $self->{key};
	my $arguments = join(', ', $payload{ $self->{payload} } // (), @options, q{on_truncate => 'event'},
		$self->{is_projected} ? () : $self->_like_copy, $self->{has_idle_condition} ? q{condition => 'holds(1)'} : (),
		$self->{keeps_old_ids} ? q{on_key_change => 'update'} : ());

	my @calls = map { "outbox.capture(c, 't', '{$key}', $arguments" . $self->_part($_) . ')' } @{ $self->{parts} };

	push @calls, "outbox.capture(c, 't', '{$key}', name => 'n', update_event => 't.counted', changed => '{$n}', "
	  . $self->_like_copy . ($self->{filter} ? ", condition => 'NEW.$self->{filter}')" : ')')
	  if $self->{watches_n_apart};
	# The copy ignores the events of this capture, which have fewer or more columns.
	unshift @calls, "outbox.capture(c, 't', '{$key}', name => 'brief', update_event => 'brief', on_truncate => 'event'"
	  . one_of(q{, columns => '{id,n}'}, q{, columns => '{id,zone,basket,n}'})
	  . one_of(')', q{, changed => '{n}')}, q{, insert_event => 'brief')})
	  if ($self->{is_split} || @tables > 1) && !$self->{is_projected} && chance(0.6);
	return _for_tables(\@calls, @tables);
}

# The further arguments of the capture that has these operations.
sub _part
{
	my ($self, $operations) = @_;
	my %type = (insert => 't.created', update => 't.updated', delete => 't.deleted');
	my ($name, $row) = $operations =~ /insert/ ? qw(main NEW) : ($operations, 'OLD');

	return '' if !$self->{is_split};
	return join(', ', '', "name => '$name'", (map { "${_}_event => '$type{$_}'" } split(/ /, $operations)),
		$self->{filter} ? "condition => '$row.$self->{filter}'" : ());
}

# A capture beside the one that consumers copy from.
sub other_capture
{
	my $condition = one_of('NEW.twice > OLD.twice', 'holds(NEW.twice)', 'NEW.n > 3');

	return q{SELECT outbox.capture('t', 'other', '{id}', name => 'other', update_event => 'grew', }
	  . "columns => '{id}', on_truncate => 'event', condition => '$condition', unchanged_updates => true)";
}

# A capture of one kind of change, in the same aggregate.
sub transition
{
	my ($self) = @_;

	return "SELECT outbox.capture('t', 't', '{$self->{key}}', name => 'raise', update_event => 'raised', "
	  . join(', ', q{condition => 'NEW.n > OLD.n', on_truncate => 'event'}, $self->_full_row) . ')';
}

# A condition may name only the rows that each of these operations has.
sub _condition
{
	my ($operations) = @_;
	my @rows = ($operations =~ /insert/ ? () : 'OLD', $operations =~ /delete/ ? () : 'NEW');

	return one_of('holds(1)', (map { ("$_.n > 3", "$_.n % 2 = 0", "$_.zone = 1", "holds($_.maker)") } @rows),
		@rows == 2 ? ('NEW.n > OLD.n', 'NEW.n > 3 AND OLD.n <= 3', 'NEW.zone <> OLD.zone', 'NEW.id = OLD.id') x 2 : ());
}

# A capture of business events, whose types end with this number. It may have the copy's aggregate and columns.
sub business_capture
{
	my ($self, $number) = @_;
	my %type = (insert => "placed_$number", update => "amended_$number", delete => "withdrawn_$number");
	my $operations = one_of((qw(insert update update delete)) x 2, 'insert delete', 'insert update', 'update delete',
		'insert update delete');
	my $is_projected = $self->{alarm} ne 'none' && $self->{tables}[0] eq 't' && chance(0.5);
	my @payloads = (([ $self->_like_copy ]) x 3, [q{columns => '{id,n,tag}'}],
		[ 'old_values => true', q{columns => '{id,n,basket}'} ]);
	my @arguments = (
		one_of(("'t', '{$self->{key}}'") x 3, q{'deal', '{id}'}), "name => 'business_$number'",
		(map { "${_}_event => '$type{$_}'" } split(/ /, $operations)), q{truncate_event => 'emptied'},
		$is_projected ? "projection => 'app.$self->{alarm}'" : @{ one_of(@payloads) });
	my $has_condition = chance(0.4);

	# capture() refuses a condition on columns that the event lacks, unless the call says which updates count.
	push @arguments, "condition => '" . _condition($operations) . "'" if $has_condition;
	push @arguments, one_of(q{changed => '{n}'}, q{changed => '{zone,basket}'}, 'unchanged_updates => true')
	  if $operations =~ /update/ && (chance(0.6) || $has_condition);
	return _for_tables([ 'outbox.capture(c, ' . join(', ', @arguments) . ')' ], @{ $self->{tables} });
}

# The steps of a migration that gives the secrets a second column. Later captures list both.
sub secret_migration
{
	my ($self) = @_;
	my $aside = 'password_' . @{ $self->{secrets} };
	my $add = sub { "ALTER TABLE t ADD $_[0] text; ALTER TABLE t ALTER $_[0] SET DEFAULT 'secret'" };

	push @{ $self->{secrets} }, $aside;
	return @{ one_of(
		[ "ALTER TABLE t RENAME password TO $aside", $add->('password') ],
		[ $add->('next'), "ALTER TABLE t RENAME password TO $aside", 'ALTER TABLE t RENAME next TO password' ],
		[ $add->($aside), 'ALTER TABLE t RENAME password TO swapped',
			"ALTER TABLE t RENAME $aside TO password", "ALTER TABLE t RENAME swapped TO $aside" ]) };
}

# ---------------------------------------------------------------- statements

sub row
{
	my ($self, $id) = @_;
	my %value = (label => 'outbox.plain', doc => '{"a": 1}', shape => 'point');
	my %odd = (
		label => [ 'two words', "two\nlines", '', 'a.*', ' a' ],
		doc => [ sprintf('"%08x-%04x"', rand(2**32), rand(2**16)), '"\ud83d\ude00"', '"\\\\u0000"', '1e+0001' ],
		shape => [qw(point curve)]);
	my $person = one_of(1, 2, 'NULL::int');

	$value{$_} = one_of(@{ $odd{$_} }) foreach grep { $odd{$_} } $self->{odd_values};
	return sprintf(q{(%d, %d, %d, %d, %s, %s, '%s', '%s'::json, '%s'::shape)},
		$id // rand(8), rand(3), rand(2), 1 + rand(6), $person, $person, @value{qw(label doc shape)});
}

sub _assignment
{
	my ($self) = @_;
	my @all = ('n = t.n + 1', 'n = t.n + 1', 'n = t.n', $MOVE, 'basket = 1 - t.basket', 'parent = t.id');
	my $key = $self->{key} =~ tr/,/|/r;

	push @all, 'id = t.id + 1', one_of('id = t.id - 1', 'id = 7 - t.id', "$MOVE, id = t.id + 1") if !$self->{lines};
	push @all, $RECODE, "$MOVE, $RECODE" if $self->{by_code};
	# Only a capture of all three operations makes an event for an old id.
	return one_of($self->{is_split} && !$self->{keeps_old_ids} ? grep { !/(^|, )(id|$key) / } @all : @all);
}

sub _truncate
{
	my ($self) = @_;

	return if $self->{payload} eq 'sum' || chance(0.6);
	return 'TRUNCATE ' . one_of('t', $self->{partitioned} ? ('t_0', 't_12', 't_2', 't_0, t_1', 't_1, t') : ());
}

# $file has rows for COPY.
sub statement
{
	my ($self, $file) = @_;
	my $rows = 'VALUES ' . join(', ', map { $self->row } 0 .. rand(3));
	my $insert = "INSERT INTO t ($COLUMNS) $rows";
	my $where = 'WHERE ' . one_of('true', 'n % 2 = 0', 'zone = 1', map { "id $_ " . int(rand(8)) } qw(= < >));
	my $change = $self->_assignment;
	my $move = $self->{is_split} && $self->{key} =~ /zone/ ? $change : $MOVE;

	return one_of(
		$insert, "$insert ON CONFLICT DO NOTHING", "$insert ON CONFLICT ON CONSTRAINT t_pkey DO UPDATE SET $change",
		"INSERT INTO t ($COLUMNS) SELECT * FROM ($rows) v WHERE column1 NOT IN (SELECT id FROM t) RETURNING react(t)",
		("UPDATE t SET $change $where") x 4, "UPDATE t SET $change $where RETURNING react(t)",
		"DELETE FROM t $where" . one_of('', ' RETURNING react(t)'),
		"WITH d AS (DELETE FROM t $where RETURNING *) INSERT INTO t (id, zone, basket, n) SELECT id, 1, 1, n FROM d",
		"WITH d AS (DELETE FROM t $where) $insert", "UPDATE t SET $move $where; $insert",
		"$insert; DELETE FROM t USING t o WHERE t.id = o.id AND t.n " . one_of(qw(< >)) . ' o.n',
		"MERGE INTO t USING ($rows) v ($COLUMNS) ON t.id = v.id WHEN MATCHED AND t.n > 4 THEN DELETE"
		  . " WHEN MATCHED THEN UPDATE SET $change WHEN NOT MATCHED THEN INSERT ($COLUMNS) VALUES ($COLUMNS)",
		"WITH u AS (UPDATE t SET $move $where RETURNING 1)"
		  . " INSERT INTO t ($COLUMNS) SELECT v.* FROM ($rows) v WHERE (SELECT count(*) >= 0 FROM u)",
		"COPY t (id, zone, basket, n) FROM '$file' $where",
		one_of('DELETE FROM people WHERE id = 1; INSERT INTO people VALUES (1)',
			'UPDATE people SET id = (SELECT max(id) + 1 FROM people) WHERE id = 2; INSERT INTO people VALUES (2)'),
		$self->_truncate);
}

1;
