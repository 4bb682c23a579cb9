# OutboxContractPayloads.pm
#
# The part of the libraries' suite in which a payload arrives with the values that were enqueued, or the call fails.
# It gets running workers without options.

package OutboxContractPayloads;

use strict;
use warnings;

use Exporter 'import';
use OutboxContractCases;
use OutboxContractChecks;
use Test::More;

our @EXPORT = qw(check_payloads);

# A double holds only the first four.
my @numbers = qw(99.50 0.30000000000000004 -9007199254740991 0.00000000000000000001
  9007199254740993 1541815603606036481 -1541815603606036500 340282366920938463463374607431768211455);

sub _envelope
{
	my ($worker, $name, $data) = @_;

	return $worker->put_statement($name,
		sprintf('{"specversion": "1.0", "type": "run", "source": "shop", "id": "%s", "data": %s}',
			$worker->id_of($name), $data),
		headers => { 'Content-Type' => 'application/cloudevents+json' });
}

# Lists the values that a handler has passed on for a case. They may have become strings.
sub _echoed
{
	my ($worker, $case) = @_;

	return $worker->sql(<<"SQL");
SELECT string_agg(trim_scale(number::numeric)::text, ' ' ORDER BY place)
FROM outbox.events, jsonb_array_elements_text(payload -> 'value') WITH ORDINALITY AS element (number, place)
WHERE aggregate_id = '@{[ $worker->aggregate_of($case) ]}'
SQL
}

sub _check_numbers
{
	my ($workers) = @_;
	my $payload = sprintf('{"attempts": [[{"do": "echo", "text": "echoed"}]], "value": [%s]}', join(', ', @numbers));
	my $expected = join(' ', map { s/(\.\d*[1-9])0+$/$1/r } @numbers);

	$_->sql($_->put_statement('numbers/1', $payload) . _envelope($_, 'wrapped numbers/1', $payload)) foreach @$workers;
	eventually($workers, 'a handler passes numbers on', sub { $_->have_left('numbers/1', 'wrapped numbers/1') });
	each_is($workers, '... with all their digits', sub { _echoed($_, 'numbers') }, $expected);
	each_is($workers, '... also from a structured event', sub { _echoed($_, 'wrapped numbers') }, $expected);
	return;
}

sub _check_unwritable
{
	my ($workers) = @_;

	$_->put('unwritable/1', [ step(enqueue_nan => 'issued') ], [ work() ]) foreach @$workers;
	each_is_done($workers, 'a payload that JSON cannot hold makes no event', 'unwritable/1');
	each_is($workers, '... but fails', sub { $_->attempts_of('unwritable/1') }, '2');
	return;
}

sub check_payloads
{
	my ($workers) = @_;

	$_->sql(_envelope($_, 'envelope/1', $_->payload([ work() ]))) foreach @$workers;
	each_is_done($workers, 'a structured event is unwrapped by default', 'envelope/1');
	_check_numbers(able_to('keeps the digits of an untyped number', $workers));
	_check_unwritable(able_to('refuses what JSON cannot hold', $workers));
	return;
}

1;
