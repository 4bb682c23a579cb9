# OutboxTutorial.pm
#
# Follows docs/tutorial.md as its reader does, on servers that the caller has started, and checks what the page says.

package OutboxTutorial;

use strict;
use warnings;

use Exporter 'import';
use Test::More;

our @EXPORT = qw(follow_tutorial);

# Takes the text of the page, and four functions.
# "psql" runs a script in a new session. It returns the rows as psql -At prints them, and dies of an error.
# "wait_until" polls as that of OutboxTest does. "stop_nats" and "start_nats" do what their names say.
sub follow_tutorial
{
	my ($page, %way) = @_;
	my @steps = $page =~ /^```p?sql\n(.*?)^```$/msg;
	my ($second_order, $invoices) = splice(@steps, -2);
	my $comes_to_show = sub {
		my ($script, $expected) = @_;

		return $way{wait_until}->(90, sub { $way{psql}->($script) =~ $expected });
	};

	like($way{psql}->(join('', @steps)), qr/^t\nplaced\|published\|/m, 'the first order is published');
	ok($comes_to_show->($invoices, qr/\A1\|99\.50$/), 'it gets its invoice');
	is($way{psql}->("\\connect shop\nSELECT to_regclass('invoices') IS NULL"), 't', 'in another database');

	$way{stop_nats}->();
	like($way{psql}->($second_order), qr/^1\|published\n2\|pending$/m, 'without NATS, the second order waits');
	ok($comes_to_show->("\\connect shop\nSELECT reason FROM outbox.health()", qr/not_connected/), 'health() says why');

	$way{start_nats}->();
	ok($comes_to_show->($invoices, qr/\A1\|99\.50\n2\|15\.00$/), 'with NATS back, each order has one invoice');
	return;
}

1;
