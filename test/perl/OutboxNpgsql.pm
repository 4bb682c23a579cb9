# OutboxNpgsql.pm
#
# A session that sends a command as Npgsql does: each of its statements is prepared with typed parameters, and all
# share one round trip. So the server chooses the functions and casts that it would choose for a .NET program.
#
#   my $session = OutboxNpgsql->new($node, 'app');
#   my $answer = $session->command('BEGIN; SELECT unnest(@ids)', ids => [ 'int4[]', [ 1, 2 ] ]);

package OutboxNpgsql;

use strict;
use warnings;

use parent 'OutboxPsql';

use Carp;
use List::Util qw(pairvalues uniq);

my %OID_OF = (
	unspecified => 0, bool => 16, bytea => 17, int8 => 20, int4 => 23, text => 25, timestamptz => 1184,
	interval => 1186, void => 2278, uuid => 2950,
	'int4[]' => 1007, 'text[]' => 1009, 'int8[]' => 1016, 'timestamptz[]' => 1185, 'uuid[]' => 2951);
my %TYPE_OF = reverse %OID_OF;

# Logs in to the database "postgres".
sub new
{
	my ($class, $node, $role) = @_;

	return bless OutboxPsql::session($node, user => $role, database => 'postgres'), $class;
}

sub _array_literal
{
	my ($elements) = @_;

	return '{' . join(',', map { defined ? '"' . s/(["\\])/\\$1/gr . '"' : 'NULL' } @$elements) . '}';
}

sub _bound_value
{
	my ($value) = @_;

	return pack('l>', -1) if !defined $value;
	return pack('N/a', ref $value ? _array_literal($value) : $value);
}

# A statement gets only the parameters that it names. The placeholder $1 has the parameter of the name 1.
sub _send_statement
{
	my ($self, $statement, %parameters) = @_;
	my @names = uniq $statement =~ /[\@\$](\w+)/g;
	my %number_of = map { $names[$_] => $_ + 1 } 0 .. $#names;
	my @bound = map { $parameters{$_} // croak "no value is bound to the parameter $_ of: $statement" } @names;
	my @types = map { $OID_OF{ $_->[0] } // croak "unknown type $_->[0]" } @bound;
	my @values = map { _bound_value($_->[1]) } @bound;

	$self->_send('P', pack('x Z* n/N', $statement =~ s/[\@\$](\w+)/\$$number_of{$1}/gr, @types));
	$self->_send('B', pack('x x n n', 0, scalar @values) . join('', @values) . pack('n', 0));
	$self->_send('D', "P\0");
	$self->_send('E', pack('x N', 0));
	return;
}

# Reads the body of a RowDescription message.
sub _column_types
{
	my ($body) = @_;

	return [ map { $TYPE_OF{$_} // $_ } pairvalues unpack('n/(Z* x6 N x8)', $body) ];
}

# Takes a type and a value for each parameter. Returns a hash of:
#   rows             those of all statements, as lists of texts in which NULL is ''
#   types            the types of the columns of the first statement that has any
#   sqlstate, error  the error's code and its text, if there is one
#   channel          that of a notification which has arrived
sub command
{
	my ($self, $statements, %parameters) = @_;
	my %answer = (rows => []);

	$self->_send_statement($_, %parameters) foreach split(/;/, $statements);
	$self->_send('S', '');
	while (my ($kind, $body) = $self->_receive)
	{
		return \%answer if $kind eq 'Z';
		push @{ $answer{rows} }, [ OutboxPsql::_values($body) ] if $kind eq 'D';
		$answer{types} //= _column_types($body) if $kind eq 'T';
		$answer{channel} = unpack('x4 Z*', $body) if $kind eq 'A';
		@answer{qw(sqlstate error)} = ($body =~ /\0C(\w+)/, OutboxPsql::_report($kind, $body)) if $kind eq 'E';
	}
	return $answer{error} ? \%answer : croak "the server has hung up in: $statements";
}

1;
