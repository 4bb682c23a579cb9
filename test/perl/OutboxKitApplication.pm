# OutboxKitApplication.pm
#
# An OutboxApplication that keeps to the arguments of the kit's capture(). It has further kinds of primary keys, and it
# can rename its table and its columns. Its fields keep the first names, and spell() gives the present ones.

package OutboxKitApplication;

use strict;
use warnings;

use OutboxApplication qw(one_of chance);
use parent -norequire, 'OutboxApplication';

# The types and defaults of a column "ref". Its values are unique, and are not in the order of their texts.
my $NEXT = q{nextval('codes')};
my @IDS = (
	"uuid DEFAULT md5(${NEXT}::text)::uuid",
	"text DEFAULT $NEXT || ':50% \"it''s\", (a) {b} ' || chr(92)",
	"char(8) DEFAULT $NEXT",
	"bytea DEFAULT int8send(-$NEXT)",
	"date DEFAULT date '2020-01-25' + 5 * ${NEXT}::int",
	"timestamptz DEFAULT to_timestamp($NEXT * 40000.000001)");
# These can be in a primary key, but not in an aggregate id.
my @OTHER_KEYS = ("float8 DEFAULT $NEXT / 7::float8", "bigint[] DEFAULT ARRAY[1, $NEXT]",
	"jsonb DEFAULT to_jsonb(${NEXT}::text)");

sub _ref_as_aggregate_id
{
	my ($key) = @_;

	return { key => $key, constraint => 'ref ' . one_of(@IDS) . ", PRIMARY KEY ($key), UNIQUE (id)",
		has_ref => 1, has_plain_key => 1 };
}

# An aggregate has several rows, which the backfill and the consumer tell apart by "ref".
sub _ref_as_surrogate
{
	my ($primary_key) = @_;

	return { key => 'basket', constraint => 'ref ' . one_of(@IDS, @OTHER_KEYS) . ", PRIMARY KEY ($primary_key)",
		has_ref => 1, lines => 1, index => '(id + 0)' };
}

# The kit refuses a table that has neither a primary key nor a unique aggregate id, and an aggregate id that is
# unique only by an expression.
sub layouts
{
	my ($class) = @_;

	return (grep { !$_->{loses_rows} && !$_->{index} && $_->{constraint} =~ /PRIMARY KEY/ } $class->SUPER::layouts),
	  (map { _ref_as_aggregate_id($_) } ('ref', 'zone,ref') x 2),
	  map { _ref_as_surrogate($_) } 'ref', 'ref', 'ref,code';
}

sub draw
{
	my ($class, $version) = @_;
	my $self = $class->SUPER::draw($version);

	$self->{alarm} = 'none';
	$self->{names} = {};
	$self->{aggregate_type} = one_of(qw(t thing));
	$self->{names_events} = chance(0.3);
	$self->{name} = one_of(qw(main main copy));
	$self->{allows_truncate} = chance(0.7);
	return $self;
}

sub _draw_copy
{
	my ($self) = @_;
	my @all = (@{ $self->{all_columns} }, $self->{has_ref} ? 'ref' : ());

	# The kit refuses virtual columns.
	$self->{key} = 'id' if $self->{virtual} && $self->{key} eq 'number';
	$self->{payload} = @{ $self->{secrets} } || $self->{virtual} ? 'columns' : one_of(qw(row row columns));
	my %listed = map { $_ => 1 } $self->_columns_for_backfill,
	  grep { $self->{payload} eq 'row' || /^(id|n)$/ || $_ eq $self->row_key || chance(0.5) } @all;

	$self->{columns} = [ grep { $listed{$_} } @all ];
	return;
}

# If the aggregate id is no key, a backfill reads by the primary key, and demands that the capture lists it.
sub _columns_for_backfill
{
	my ($self) = @_;

	return unless $self->{lines} || $self->{by_trigger} || $self->{key} eq 'number';
	return $self->{constraint} =~ /PRIMARY KEY \((.*?)\)/ ? split(/, ?/, $1) : 'surrogate';
}

# ----------------------------------------------------------------- the capture

# The column that tells the rows of an aggregate apart, or '' if each has only one.
sub row_key { my ($self) = @_; return !$self->{lines} ? '' : $self->{has_ref} ? 'ref' : 'id' }

sub has_deferrable_key { my ($self) = @_; return scalar($self->{constraint} =~ /DEFERR/) }

sub delete_event { my ($self) = @_; return $self->{names_events} ? 'gone' : "$self->{aggregate_type}.deleted" }

# The call leaves out some of the arguments whose default is what it needs.
sub capture
{
	my ($self) = @_;
	my ($table, $key, $columns) = map { $self->spell($_) } 't', $self->{key}, join(',', @{ $self->{columns} });
	my $is_primary_key = ($self->{constraint} =~ tr/ //dr) =~ /PRIMARYKEY\($self->{key}\)/;
	my @arguments = ("'$table'");

	push @arguments, "'$self->{aggregate_type}'" if $self->{aggregate_type} ne $table || chance(0.5);
	push @arguments, "aggregate_id => '{$key}'" if !$is_primary_key || chance(0.5);
	push @arguments, q{insert_event => 'new', update_event => 'other', delete_event => 'gone'} if $self->{names_events};
	push @arguments, "columns => '{$columns}'" if $self->{payload} eq 'columns';
	push @arguments, q{on_truncate => 'event'} if $self->{allows_truncate};
	push @arguments, "name => '$self->{name}'" if $self->{name} ne 'main';
	return 'SELECT outbox.capture(' . join(', ', @arguments) . ')';
}

sub backfill
{
	my ($self, @arguments) = @_;

	unshift @arguments, "name => '$self->{name}'" if $self->{name} ne 'main';
	return 'CALL outbox.backfill(' . join(', ', "'" . $self->spell('t') . "'", @arguments) . ')';
}

# ------------------------------------------------------------------ migrations

# Gives the table and the columns in this SQL their present names. Strings stay as they are.
sub spell
{
	my ($self, $sql) = @_;

	return $sql =~ s{('[^']*'|\w+)}{$self->{names}{$1} // $1}ger;
}

# Returns a migration that renames the table "t" or a column, also in the application's functions.
sub renaming
{
	my ($self, $first_name, $new) = @_;
	my ($table, $old) = map { $self->spell($_) } 't', $first_name;
	my $alter = $first_name eq 't' ? "ALTER TABLE $table RENAME TO $new" : "ALTER TABLE $table RENAME $old TO $new";

	$alter .= "; ALTER TABLE people RENAME $old TO $new" if $first_name eq 'id';
	$self->{names}{$first_name} = $new;
	return <<"SQL";
$alter;
DO \$\$ BEGIN EXECUTE (SELECT string_agg(regexp_replace(pg_get_functiondef(oid), '\\m$old\\M', '$new', 'g'), ';')
                     FROM pg_proc WHERE proname ~ '^(react|unique_ids|[az][0-9])\$'); END \$\$
SQL
}

sub leave_out_of_payload
{
	my ($self, $column) = @_;

	$self->{columns} = [ grep { $_ ne $column } @{ $self->{columns} } ];
	return;
}

# Returns a migration that drops a column of the key, if the application can do with "id" instead.
sub dropping_of_key
{
	my ($self) = @_;
	my $column = $self->{key} eq 'number' ? 'number' : $self->{has_ref} ? 'ref' : return;

	$self->leave_out_of_payload($column);
	$self->{key} = 'id';
	return $self->spell('ALTER TABLE t DROP number') if $column eq 'number';
	@$self{qw(has_ref constraint)} = (0, 'PRIMARY KEY (id)');
	return $self->spell('ALTER TABLE t DROP ref, ADD CONSTRAINT t_pkey PRIMARY KEY (id)');
}

# ------------------------------------------------------------------ statements

# The TRUNCATE of one partition is a limit of the kit. In a stream, its event has no order among those of rows.
sub _truncate
{
	my ($self) = @_;

	return $self->{allows_truncate} && !$self->{has_sidecar} && chance(0.3) ? 'TRUNCATE t' : ();
}

sub statement
{
	my ($self, $file) = @_;

	return $self->spell('UPDATE t SET ref = DEFAULT WHERE n % 2 = ' . one_of(0, 1))
	  if $self->{key} =~ /ref/ && chance(0.1);
	return $self->spell($self->SUPER::statement($file));
}

sub insert
{
	my ($self, @ids) = @_;

	return $self->spell("INSERT INTO t ($OutboxApplication::COLUMNS) VALUES ")
	  . join(', ', map { $self->row($_) } @ids);
}

1;
