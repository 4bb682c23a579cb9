# The kit refuses a sidecar whose version is missing or lower than its own. The test is the sidecar here.

use strict;
use warnings;

use JSON::PP;
use OutboxBridge;
use OutboxSource;
use OutboxTest;
use Test::More;

my $source = new_source('source');
my %asked = (protocol => 2, rows => 10, bytes => 1000, keep => 3600, position => 0, queues => 0, claim => 2,
	sidecar => '00000000-0000-0000-0000-000000000001', name => 'test', stream => 'OUTBOX', more => JSON::PP::true,
	sweep => {});
my $RECORD = q{SELECT (SELECT max(id) FROM outbox.source_receipt), events FROM outbox.source_waiting(100)};

sub owner { return source_sql($source, 'owner', $_[0]) }
sub call { return sprintf(q{SELECT answer FROM outbox.source_read('%s')}, encode_json({ %asked, @_ })) }
sub outcome { return join(' ', map { @$_ } sqlstates($source, 'shop', call(@_))) }
sub health { return owner('SELECT verdict, reason FROM outbox.health()') }

# Keeps the receipt, and returns the events' labels.
sub read_as
{
	my ($first, @events) = split(/\n/, source_sql($source, 'sidecar', call(@_)));
	my $answer = decode_json($first);

	$asked{$_} = $answer->{$_} // $asked{$_} foreach qw(receipt sweep);
	return @events;
}

sub report_of
{
	my ($label, $outcome) = @_;
	my ($receipt, $n) = split(/,/, $label);
	my %fate = (receipt => $receipt + 0, outcome => $outcome, numbers => "{[$n,$n]}", failure => '7b7d');

	return (outcomes => [ \%fate ]);
}

my $REFUSED = qr/^0A000 .*Update the sidecar to version 2\.10\.1/s;

owner(q{UPDATE outbox.source_version SET kit = '2.10.1'});
like(outcome(), $REFUSED, 'a request without a version is refused with the cure');
like(outcome(version => $_), $REFUSED, "so is the version '$_'") foreach '1.99.0', '2.9.0', '2.10.0', 'unknown', '';
like(outcome(version => $_), qr/^00000/, "version $_ is served") foreach '2.10.1', '2.10.10', '2.100.0', '10.0.0';
like(outcome($_ => {}, version => '2.9.0'), $REFUSED, "the request '$_' is refused too")
  foreach qw(fill aggregate replay);

# ------------------------------------------------------------ the last report

put($source, $_, 'e') foreach 1 .. 3;
my @events;

wait_until(30, sub { @events = read_as(version => '2.10.1') });
read_as(version => '2.10.1', rows => 0, finding => { verdict => 'ok', version => '2.10.1' });
is(health(), 'ok|', "the source is healthy while its sidecar has the kit's version");
owner(q{UPDATE outbox.source_version SET kit = '2.10.2'});
is(health(), 'critical|sidecar_silent', 'and not once the kit is newer');

my ($receipt) = split(/\|/, owner($RECORD));
my @report = (version => '2.10.1', report_of($events[0], 'published'));

$asked{version} = '2.10.1';
put($source, 4, 'e');
like(outcome(@report, sidecar => '00000000-0000-0000-0000-000000000002'), qr/^0A000/, 'only the holder may report');
like(outcome(@report, receipt => { id => 1, at => '2020-01-01' }), qr/^0A000/, 'and only with its last receipt');
like(outcome(report_of($events[0], 'unfinished')), qr/^0A000/, 'a dead letter does not keep its lease');
is(source_sql($source, 'sidecar', call(@report)), '', 'its report of a published event gets no answer');
is(owner($RECORD), ($receipt + 1) . '|3', 'but is recorded');
like(outcome(@report), qr/^0A000/, 'the same report is then refused');
source_sql($source, 'sidecar', call(report_of($events[1], 'published')));
is(owner($RECORD), ($receipt + 2) . '|2', 'an event that was still on its way can follow');
is(owner('SELECT cause FROM outbox.source_horizon'), 'older sidecar', 'replays learn that it came without a position');
is(owner('SELECT unread FROM outbox.source_waiting(100)'), 1, 'no report has read an event');

# ---------------------------------------------------- a holder without a finding

owner(q{UPDATE outbox.source_version SET kit = '1.8.0'; UPDATE outbox.source_state SET finding = NULL});
run_kit($source);
is(health(), 'critical|sidecar_silent', 'an update does not trust a sidecar that has not named its version');

check_no_crash($source);
done_testing();
