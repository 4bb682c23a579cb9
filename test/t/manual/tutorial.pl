# docs/tutorial.md works on an installed extension, and the README leads there.
# test/package/image/compose.pl follows the same page with the services of compose.yaml.

use strict;
use warnings;

use OutboxDocs;
use OutboxTest;
use OutboxTutorial;
use Test::More;

my ($start) = page_text('README.md') =~ /^## (.*?)^## /ms;
my ($first_pages) = $start =~ /^(.*four pages.*)$/m;

like($start, qr{scripts/demo.*docker compose up.*\(#install\)}s, 'the README begins with the three ways in');
is_deeply([ $first_pages =~ m{\(docs/(\w+)\.md\)}g ], [qw(tutorial concepts testing production)], 'and four pages');

my $page = page_text('docs/tutorial.md');
my ($recommended) = page_text('docs/subjects.md') =~ /SET outbox\.subject_template = 'outbox([^']+)'/
  or die 'no template is recommended';
my ($subject) = $page =~ /on the subject `([^`]+)`/;

like($page, qr/subject_template = '$_\Q$recommended\E'/, "$_ has the recommended template") foreach qw(shop billing);
like($page, qr/\]\($_\.md\)/, "the tutorial leads on to $_.md") foreach qw(dotnet python typescript);
like(page_text('docs/reference/direct-consumers.md'),
	qr/durable.*NestJS/, 'a direct consumer is told to be durable, and of a transport that is not');

# As after the README's first steps or the demo, another database has already published with the default template.
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);

$node->safe_psql('postgres', q{SELECT outbox.enqueue('order', '42', 'placed', '{}')});
ok(wait_published($node, 'postgres', 1), 'the default stream has an earlier event');

follow_tutorial(
	$page,
	wait_until => \&wait_until,
	psql => sub { $node->safe_psql('postgres', $_[0]) },
	stop_nats => sub { $nats->stop },
	start_nats => sub { $nats->restart });

my %subjects_in = map { $_ => [ map { $_->{subject} } $nats->dump($_) ] } qw(OUTBOX SHOP BILLING);
is_deeply(
	\%subjects_in,
	{
		OUTBOX => ['outbox.order.42.placed'],
		SHOP => [ ($subject) x 3 ],
		BILLING => [ ('billing.invoice.written') x 3 ]
	},
	'each service has its three events in its own stream, on the subjects that the page names');

check_no_crash($node);
done_testing();
