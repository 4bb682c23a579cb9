# The services of compose.yaml lead through the tutorial, the profile publishes an event, and the volumes keep both.
# The commands are read from the manual.

use strict;
use warnings;

use Compose;
use Container;
use JSON::PP;
use OutboxTutorial;
use Test::More;

my $tutorial = read_text('docs/tutorial.md');
my ($up, $psql, $stop_nats, $start_nats) = $tutorial =~ /`(docker compose [^`]+)`/g;
my ($profile) = read_text('docs/install.md') =~ /^### The kit and a sidecar\n(.*?)^### /ms;
my ($up_managed, $enqueue, $show, $down_managed) = $profile =~ /(docker compose [^`\n]+)/g;

sub sql { return compose("$psql -XqAt -v ON_ERROR_STOP=1", $_[0]) }

sub messages_in_nats
{
	return decode_json(compose('docker compose exec nats wget -q -O - http://127.0.0.1:8222/jsz'))->{messages};
}

sub sidecar_publishes
{
	my ($events) = @_;

	return wait_until(90, sub { $events == grep { /42 +\| published/ } split(/\n/, compose($show)) });
}

compose($up);
follow_tutorial(
	$tutorial,
	wait_until => \&wait_until,
	psql => \&sql,
	stop_nats => sub { compose($stop_nats) },
	start_nats => sub { compose($start_nats) });
is(messages_in_nats(), 6, 'NATS has three orders and their invoices');

compose($up_managed);
compose($enqueue);
ok(sidecar_publishes(1), "the sidecar publishes the source's event");
is(messages_in_nats(), 7, 'NATS has it');

compose($down_managed);
compose($up_managed);
is(sql("\\connect billing\nSELECT count(*) FROM invoices"), 3, 'new containers have the invoices');
is(messages_in_nats(), 7, 'and the messages');
compose($enqueue);
ok(sidecar_publishes(2), 'the sidecar has its log, and publishes the next event');
is(messages_in_nats(), 8, 'once');
compose($down_managed);

done_testing();
