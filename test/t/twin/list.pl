# Each difference that the twin accepts has its line in the changelog, above the last release.
# So the list must be emptied when its changes are released.

use strict;
use warnings;

use FindBin;
use OutboxDifferences;
use OutboxTwin;
use Test::More;

my $changes = OutboxDifferences::unreleased_changes();

foreach my $entry (@OutboxDifferences::LIST)
{
	ok(index($changes, $entry->{changelog}) >= 0, "the changelog has: $entry->{changelog}");
	ok(-e "$FindBin::Bin/$entry->{part}.pl", "the twin has the part $entry->{part}");
}

# The comparison itself is shown with a list of its own.
sub view { my @texts = @_; return { messages => [ map { +{ text => $_ } } @texts ] } }

local @OutboxDifferences::LIST = ({ changelog => 'No more echo.', part => 'captures', topic => qr/^messages$/,
	apply => sub { my ($old) = @_; grep { $_->{text} eq 'echo' } @$old } });

is(scalar differences('captures', view(qw(a echo b)), view(qw(a b)), {}), 0, 'a listed difference is accepted');
is(scalar differences('captures', view(qw(a b)), view(qw(a echo b)), {}), 1, 'but not the other way round');
is(scalar differences('replays', view(qw(a echo b)), view(qw(a b)), {}), 1, 'and only in its own part');
is(scalar differences('captures', view(qw(a echo b)), view(qw(b a)), {}), 1, 'it does not hide another order');
is(scalar differences('captures', view(qw(a b)), view(qw(a b b)), {}), 1, 'a repeated message is a difference');
is(scalar differences('captures', view('a'), {}, {}), 1, 'so is a topic that only the release has');
is(scalar differences('captures', {}, view('a'), {}), 1, 'or only the checkout');

sub spoiled
{
	my @copies = @_;

	return join(' ', spoiled_keys(map { +{ copy => $_, right => { a => 1, b => 2 } } } @copies));
}

is(spoiled({ a => 1, b => 2 }, { a => 9, c => 3 }), 'a b c', 'a stale, a missing and a surplus row spoil a copy');
is(spoiled({ a => 1 }, { a => 9 }), 'a', 'a row that was wrong in the release excuses no other');
is(spoiled({ a => 9 }, { a => 1, b => 2 }), '', 'a copy may become right');

done_testing();
