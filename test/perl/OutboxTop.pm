# OutboxTop.pm
#
# A user of outbox-top, on a terminal or with a pipe. One screen is open at a time.
#
#   open_top($node, 'app', qw(-v failing));
#   choose($event_id, 'parked');
#   press('R', qr/Retry this message now/, 'R asks');
#   press('y', qr/will be tried/, 'and y retries');

package OutboxTop;

use strict;
use warnings;

use Carp;
use Encode qw(encode);
use Exporter 'import';
use IPC::Run;
use OutboxTerminal;
use Test::More;

our @EXPORT = qw(open_top close_top terminal shows press choose words plain_top wait_for_refresh);

my $terminal;

sub _command
{
	my ($node, $role, @arguments) = @_;

	return [ 'outbox-top', '-h', $node->host, '-p', $node->port, '-U', $role, qw(-d postgres -i 0.2), @arguments ];
}

sub terminal { return $terminal }

sub close_top
{
	return if !$terminal;
	$terminal->type('nq');
	$terminal->finish == 0 or croak 'outbox-top has failed: ' . encode('UTF-8', $terminal->screen);
	undef $terminal;
	return;
}

sub open_top
{
	my @arguments = @_;

	close_top();
	$terminal = OutboxTerminal->start(_command(@arguments));
	$terminal->wait_screen(qr/q quit/) or croak 'outbox-top shows no screen: ' . encode('UTF-8', $terminal->screen);
	return;
}

# Returns the exit code, the output and the errors.
sub plain_top
{
	my @arguments = @_;
	my ($out, $err) = ('', '');

	local $ENV{LC_ALL} = 'C.UTF-8';
	IPC::Run::run(_command(@arguments), '<', \'Dy', '>', \$out, '2>', \$err, IPC::Run::timeout(120));
	return ($? >> 8, $out, $err);
}

# A pattern for these texts in this order, wherever their lines are wrapped.
sub words
{
	my @texts = @_;
	my $pattern = join('.*', map { join('\s+', map { quotemeta } split) } @texts);

	return qr/$pattern/s;
}

sub shows
{
	my ($pattern, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok($terminal->wait_screen($pattern), $name) || croak encode('UTF-8', $terminal->screen);
}

sub press
{
	my ($keys, $pattern, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	$terminal->type($keys);
	return shows($pattern, $name);
}

sub wait_for_refresh
{
	my ($time) = $terminal->screen =~ /(\d\d:\d\d:\d\d)/;

	$terminal->wait_screen(qr/\A[^\n]* (?!$time)\d\d:\d\d:\d\d/) or croak 'outbox-top does not refresh';
	return;
}

# Moves to the row of this event in the view "failing", once it is there in this state.
sub choose
{
	my ($event_id, $state) = @_;
	my $row = qr/^\S+ +$event_id +$state /m;

	$terminal->wait_screen($row) or croak "no row of $event_id is $state: " . encode('UTF-8', $terminal->screen);
	# The clock of the next refresh shows that the whole table is drawn.
	wait_for_refresh();
	my @rows = grep { /^\S+ +[0-9a-f-]{36} / } $terminal->lines;
	my ($place) = grep { $rows[$_] =~ $row } 0 .. $#rows;

	$terminal->type('k' x @rows . 'j' x $place);
	return;
}

1;
