# OutboxTwinApplication.pm
#
# An OutboxApplication with what the twin adds: transactions for two writers, a consumer that keeps a copy, and two
# kinds of copies that chance alone seldom draws. The manual does not promise these, but users may rely on them.
#
#   filtered     conditions choose the rows, and an earlier AFTER trigger completes each new row
#   renumbered   one capture has all operations and a condition, and rows take each other's deferrable key

package OutboxTwinApplication;

use strict;
use warnings;

use parent 'OutboxApplication';

use OutboxApplication qw(one_of chance);

sub _fits
{
	my ($self, $kind) = @_;

	return 1 if $kind eq 'any';
	return 0 if !$self->{has_copy} || $self->{is_projected} || $self->{keeps_old_ids};
	return $self->{filter} && $self->{has_plain_key} if $kind eq 'filtered';
	return $self->{has_idle_condition} && !$self->{is_split} && $self->{constraint} =~ /DEFERR/;
}

# The kind is "any", or one of those above.
sub draw
{
	my ($class, $version, $kind) = @_;
	my $self;

	$self = $class->SUPER::draw($version) until $self && $self->_fits($kind);
	$self->{kind} = $kind;
	return $self;
}

sub triggers
{
	my ($self) = @_;

	return $self->SUPER::triggers if $self->{kind} ne 'filtered';
	return <<'SQL';
CREATE FUNCTION complete_row() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN UPDATE t SET n = n + 10 WHERE id = NEW.id; RETURN NULL; END';
CREATE TRIGGER complete_row AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION complete_row()
SQL
}

sub statement
{
	my ($self, $file) = @_;

	return 'UPDATE t SET id = id ' . one_of(qw(+ -)) . ' 1' if $self->{kind} eq 'renumbered' && chance(0.2);
	return $self->SUPER::statement($file);
}

# The statements of one of two concurrent writers. Most write few rows, so that the two do not always meet at a row.
# SERIALIZABLE is left out, because its failures depend on the pages in which the extension has its own rows.
sub concurrent_transaction
{
	my ($self, $file) = @_;
	my @statements = 'BEGIN ISOLATION LEVEL ' . one_of(('READ COMMITTED') x 4, 'REPEATABLE READ');

	foreach (0 .. rand(3))
	{
		my $write = one_of($self->statement($file), ('UPDATE t SET n = n + 1 WHERE id % 4 = ' . int(rand(4))) x 2,
			"INSERT INTO t ($OutboxApplication::COLUMNS) VALUES " . $self->row(10 + ++$self->{added_rows}));

		push @statements, chance(0.8) ? $write : ('SAVEPOINT s', $write, one_of('RELEASE s', 'ROLLBACK TO s'));
	}
	return [ @statements, one_of(('COMMIT') x 7, 'ROLLBACK') ];
}

# ---------------------------------------------------------------- the consumer

# The consumer keeps the integer columns, because the application updates no others that events carry.
sub _copied_columns { my ($self) = @_; return grep { !/^(?:label|doc|shape)$/ } @{ $self->{columns} } }

# The columns that tell the rows of one aggregate apart.
sub _line_columns { my ($self) = @_; return ($self->{lines} ? 'id' : (), $self->{by_code} ? 'tag' : ()) }

# The query for the keys and values that a right copy has.
sub right_copy
{
	my ($self) = @_;
	my $key = join(', ', $self->{key}, $self->_line_columns);
	my $values = join(', ', map { "concat('$_=', $_)" } $self->_copied_columns);
	my $filter = $self->{filter} // 'true';

	return 'SELECT WHERE false' if !$self->{has_copy};
	return 'SELECT basket, sum(n) FROM t GROUP BY basket' if $self->{payload} eq 'sum';
	return "SELECT concat_ws(':', $key), concat_ws(' ', $values) FROM t WHERE $filter ORDER BY 1, 2";
}

# The name of a partition has the digits of its zones.
sub _truncated_keys
{
	my ($copy, $payload) = @_;
	my ($zones) = $payload =~ /"table": ?"t_(\d+)"/;

	return grep { !defined $zones || $copy->{$_} =~ /\bzone=[$zones]/ } keys %$copy;
}

# Applies an event, { type, aggregate_id, payload }, to the consumer's hash.
sub consume
{
	my ($self, $copy, $event) = @_;
	my ($type, $key, $value) = @$event{qw(type aggregate_id payload)};

	return if $type !~ /^t\./;
	return delete @$copy{ _truncated_keys($copy, $value) } if $type eq 't.truncated';
	my $is_gone = $self->{payload} eq 'sum' ? $value eq '0' : $type eq 't.deleted';

	if ($self->{payload} ne 'sum')
	{
		# With old_values, the new row follows the old one, and so replaces it here.
		my %row = $value =~ /"(\w+)": ?(?:(-?\d+)|null)/g;

		$key = join(':', $key, @row{ $self->_line_columns });
		$value = join(' ', map { "$_=" . ($row{$_} // '') } $self->_copied_columns);
	}
	return delete $copy->{$key} if $is_gone;
	$copy->{$key} = $value;
	return;
}

1;
