# docs/tutorial.md works on an installed extension, and the README leads there.
# test/install/package/image/compose.pl follows the same page with the services of compose.yaml.

use strict;
use warnings;

use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxTest;
use OutboxTutorial;
use Test::More;

my ($start) = page_text('README.md') =~ /^## (.*?)^## /ms;

like($start, qr{scripts/demo.*docker compose up.*\(docs/install\.md\)}s, 'the README begins with the three ways in');
like($start, qr{\(docs/tutorial\.md\).*\(docs/README\.md#read-these-first\)},
	"and leads to the tutorial, and to the index's list of first pages");

my $page = page_text('docs/tutorial.md');
my ($recommended) = page_text('docs/streams.md') =~ /SET outbox\.subject_template = 'outbox([^']+)'/
  or die 'no template is recommended';
my ($subject) = $page =~ /on the subject `([^`]+)`/;

like($page, qr/subject_template = '$_\Q$recommended\E'/, "$_ has the recommended template") foreach qw(shop billing);
like($page, qr/\]\($_\.md\)/, "the tutorial leads on to $_.md") foreach qw(dotnet python typescript);
like(page_text('docs/reference/inbox.md'),
	qr/durable.*NestJS/, 'a direct consumer is told to be durable, and of a transport that is not');

# As after the README's first steps or the demo, another database has already published with the default template.
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);

$node->safe_psql('postgres', q{SELECT outbox.enqueue('order', '42', 'placed', '{}')});
ok(wait_published($node, 'postgres', 1), 'the default stream has an earlier event');

# The reader looks at health() during the outage, so the step must name all that it comes to report.
sub end_outage
{
	my ($step) = $page =~ /^## 5\. (.*?)^## /ms;
	my $named = join(',', sort($step =~ /`([a-z]+_[a-z_]+)`/g));
	my $reasons = q{SELECT string_agg(DISTINCT reason, ',' ORDER BY reason) FROM outbox.health()};

	ok(wait_for_query($node, 'shop', "SELECT ($reasons) LIKE '%subscription_stopped%'"),
		'the queue notices the outage');
	is($node->safe_psql('shop', $reasons), $named, 'the page names the reasons that health() reports without NATS');
	$nats->restart;
	return;
}

follow_tutorial(
	$page,
	wait_until => \&wait_until,
	psql => sub { $node->safe_psql('postgres', $_[0]) },
	stop_nats => sub { $nats->stop },
	start_nats => \&end_outage);

my %subjects_in = map { $_ => [ map { $_->{subject} } $nats->dump($_) ] } qw(OUTBOX SHOP BILLING);
is_deeply(
	\%subjects_in,
	{
		OUTBOX => ['outbox.order.42.placed'],
		SHOP => [ ($subject) x 3 ],
		BILLING => [ ('billing.invoice.written') x 3 ]
	},
	'each service has its three events in its own stream, on the subjects that the page names');

# The guides go on from here. Their set-up gives a role that can log in, and a queue without the earlier events.
sub as_app { return $node->safe_psql('app', $_[0], extra_params => [ '--username', 'app' ]) }

my $received = '';

$node->safe_psql('postgres', join('', @{ library_set_up() }{qw(database migration)}));
ok(wait_for_query($node, 'app', q{SELECT state = 'active' FROM outbox.subscriptions}), "the libraries' queue starts");
as_app(q{SELECT outbox.enqueue('order', 'first', 'placed', '{}')});
wait_until(60, sub { $received = as_app(q{SELECT aggregate_id FROM outbox.receive('billing')}) });
is($received, 'first', "the application's role gets its own event first");

check_no_crash($node);
done_testing();
