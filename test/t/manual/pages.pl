# The documentation is true: every SQL example of README.md and docs/*.md runs, in order,
# against a server and NATS; what it enqueues is published. Links and anchors lead
# somewhere. Messages, and outbox.health()'s remedies, name sections of
# docs/failures.md that exist. OutboxDocs.pm tells how an example says what it needs.
# The steps for a new index also run beside a handler.
# "prove test/t/manual/pages.pl :: docs/producing.md" runs only the examples of that page.

use strict;
use warnings;

use OutboxDocs qw(:DEFAULT blocks_in);
use OutboxNode;
use OutboxStreams qw(ask);
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();
my @pages = pages();

# ------------------------------------------------------------- links, anchors

my %anchors;
foreach my $page (@pages)
{
	my %seen;

	$anchors{$page}{$_} = 1 foreach page_text($page) =~ /<a id="([^"]+)">/g;
	foreach my $heading (headings($page))
	{
		my $anchor = anchor($heading->[1]);

		$anchors{$page}{ $seen{$anchor}++ ? "$anchor-" . ($seen{$anchor} - 1) : $anchor } = 1;
	}
}

# What is wrong with a link of a page; undef: nothing.
sub broken
{
	my ($page, $link) = @_;
	my ($path, $anchor) = $link =~ /^([^#]*)(?:#(.*))?$/;
	my $target = $path eq '' ? $page : ($page =~ m{^(.*/)} ? $1 : '') . $path;

	return undef if $link =~ /^[a-z]+:/;
	1 while $target =~ s{(^|/)[^/.][^/]*/\.\./}{$1};
	return "no such file" unless -e "$root/$target";
	return undef unless defined $anchor;
	return $anchors{$target} && $anchors{$target}{$anchor} ? undef : 'no such heading';
}

foreach my $page (@pages)
{
	my @broken = map { my $problem = broken($page, $_); $problem ? "$_: $problem" : () } links($page);

	is(join("\n", @broken), '', "$page: links lead somewhere");
}
my %linked = map { ("docs/$_" =~ s/#.*//r) => 1 } 'README.md', links('docs/README.md'), links('docs/reference.md');
is_deeply([ grep { m{^docs/} && !$linked{$_} } @pages ], [], 'the index leads to all pages');
ok((grep { $_ eq 'docs/README.md' } links('README.md')), 'the README leads to the index');

# ------------------------------------------------- messages and docs/failures.md

sub sources { return map { slurp_file($_) } glob("$root/src/*.[ch] $root/src/*/*.[ch] $root/sql/install/{,*/}*.sql") }

my %named = map { $_ => 1 } map { (/See docs\/failures\.md, \\?"([A-Z][^"\\]*)\\?"/g, /SEE\("([^"]+)"\)/g,
	/section => '([^']+)'/g) } sources();
my ($section, %explained) = ('');
foreach my $heading (headings('docs/failures.md'))
{
	$section = $heading->[1] if $heading->[0] == 2;
	$explained{ $heading->[1] } = 1 if $heading->[0] == 3 && $section eq 'Messages of the extension';
}
is_deeply([ sort(keys %named) ], [ sort(keys %explained) ], 'messages name the sections of docs/failures.md, all of them');
cmp_ok(scalar(keys %explained), '>', 20, 'there are some');

# --------------------------------------------------------------- reference

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => <<'CONF');
log_statement = none
max_worker_processes = 40
max_prepared_transactions = 10
outbox.retry_max_delay = 500ms
CONF

{
	$node->safe_psql('postgres', 'CREATE DATABASE reference');
	$node->safe_psql('reference', 'CREATE EXTENSION outbox');

	my %internal = map { $_ => 1 } split(/\n/, $node->safe_psql('reference',
		q{SELECT proname FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace}));
	delete @internal{ map { split } grep { !/^#/ } split(/\n/, page_text('sql/public.list')) };
	my @for_users = grep { m{^(README\.md|docs/)} } @pages;
	push @for_users, map { s{^\Q$root\E/}{}r } glob("$root/monitoring/*.yml $root/src/tools/*/*.c");
	is_deeply([ grep { $internal{$_} } map { page_text($_) =~ /\boutbox\.(\w+)\(/g } @for_users ],
		[], 'the manual, the exporters and the commands name only functions of sql/public.list');

	my ($free, @taken) = page_text('CONTRIBUTING.md') =~ /`([\w-]+-expires)`/gi;
	my $enqueue = q{SELECT outbox.enqueue('order', '1', 'placed', '{}', headers => '{"%s": "1"}')};
	like(run_sql('reference', sprintf($enqueue, $free)), qr/ERROR:  22023: .*\Q$free\E/s,
		'no user has the header that CONTRIBUTING.md suggests for a new option');
	is(run_sql('reference', 'BEGIN; ' . sprintf($enqueue, $_)), '', "but users may have $_") foreach @taken;
	$node->safe_psql('postgres', 'DROP DATABASE reference WITH (FORCE)');
}

# ---------------------------------------------------------------- examples

# Most readers have followed the advice of docs/streams.md.
my ($template) = page_text('docs/streams.md') =~ /SET (outbox\.subject_template = '[^']+')/ or die 'no template is recommended';
$node->append_conf('postgresql.conf', $template);
$node->restart;

# Several pages take the application's role for granted.
$node->safe_psql('postgres', 'CREATE ROLE app');

my %made;

# A database of that name, with the extension unless it shall be bare.
sub ensure_database
{
	my ($database, $bare) = @_;

	return if $made{$database}++;
	$node->safe_psql('postgres', "CREATE DATABASE $database");
	$node->safe_psql($database, 'CREATE EXTENSION outbox') unless $bare;
	return;
}

# Runs SQL; the error with its SQLSTATE, or ''.
sub run_sql
{
	my ($database, $sql) = @_;
	my ($code, $out, $err) = $node->psql($database, "\\set VERBOSITY verbose\n$sql", on_error_stop => 1);

	return $code == 0 ? '' : $err;
}

# Runs one example; what is wrong with it, or ''.
sub run_example
{
	my ($block, $default) = @_;
	my ($database, $fails, $until) = ($default, '', undef);
	my $text = $block->{text};
	my %directory;

	foreach my $directive (@{ $block->{directives} })
	{
		my ($word, $rest) = @$directive;

		if ($word eq 'not') { return $rest =~ /^run: \S/ ? '' : 'a reason is missing' }
		elsif ($word eq 'database') { $database = $rest }
		elsif ($word eq 'new')
		{
			($database) = $rest =~ /^database (\w+)$/ or return "new what? $rest";
			ensure_database($database, 1);
		}
		elsif ($word eq 'directory') { $directory{$rest} //= PostgreSQL::Test::Utils::tempdir() }
		elsif ($word eq 'until') { $until = $rest }
		elsif ($word eq 'fails') { $fails = $rest }
		elsif ($word eq 'setup')
		{
			ensure_database($database);
			my $error = run_sql($database, $rest);
			return "setup: $error" if $error ne '';
		}
		else { return "unknown directive \"$word\"" }
	}
	$text =~ s/\Q$_\E/$directory{$_}/g foreach keys %directory;
	ensure_database($database);
	my $error = run_sql($database, $text);
	return "it isn't so: $until" if $error eq '' && defined $until && !wait_for_query($node, $database, $until);
	return '' if $fails ne '' && $error =~ /ERROR:  \Q$fails\E: /;
	return $fails ne '' && $error eq '' ? "it doesn't fail with $fails" : $error;
}

# Returns a session that has taken a message as the loop of docs/consuming.md does, and is still at its work.
sub start_handler
{
	my ($database) = @_;
	my ($seal) = page_text('docs/consuming.md') =~ /^(DECLARE outbox_seal .*)/m or die 'the loop has no cursor';
	my $id = $node->safe_psql($database, q{SELECT outbox.put_message('indexing', 'order', '1', 'placed', '{}')});
	my $handler = $node->background_psql($database);

	$handler->query_safe(q{SELECT FROM outbox.receive('indexing')});
	$handler->query_safe("BEGIN; $seal SELECT outbox.take('indexing', '$id')");
	return $handler;
}

# A migration's lock_timeout leaves an invalid index beside a running handler, and the page's steps mend that.
sub check_index_beside_handler
{
	my $database = 'indexing';
	my $timeout = "SET lock_timeout = '10ms';\n";
	my $create = 'CREATE INDEX CONCURRENTLY IF NOT EXISTS invoices_order_id ON invoices (order_id)';
	my $is_valid = q{SELECT indisvalid FROM pg_index WHERE indrelid = 'invoices'::regclass};

	ensure_database($database);
	$node->safe_psql($database,
		q{CREATE TABLE invoices (order_id text); SELECT outbox.subscribe_queue('OUTBOX', 'indexing')});
	my $handler = start_handler($database);

	like(run_sql($database, $timeout . $create), qr/ERROR:  55P03/, "a handler outlasts an index's lock_timeout");
	is(run_sql($database, $timeout . $create), '', 'a retry with IF NOT EXISTS succeeds');
	is($node->safe_psql($database, $is_valid), 'f', 'but the index is invalid');

	my @texts = map { $_->{text} } blocks('docs/schema-migrations.md');
	my ($search) = grep { /indisvalid/ } @texts or die 'the page finds no invalid index';
	my ($steps) = grep { /CREATE INDEX CONCURRENTLY/ } @texts or die 'the page creates no index';

	is($node->safe_psql($database, $search), 'invoices_order_id', "the page's query finds it");

	my $migration = $node->background_psql($database);
	$migration->query_until(qr/begun/, "$timeout\\echo begun\n$steps");
	ok(wait_for_query($node, $database, q{
			SELECT EXISTS (SELECT FROM pg_stat_progress_create_index WHERE phase = 'waiting for old snapshots')}),
		"the page's steps wait for the handler");
	is(run_sql($database, "$timeout INSERT INTO invoices VALUES ('1')"), '', 'and block no writer meanwhile');

	# This outlasts the migration's own lock_timeout.
	$handler->query_safe('SELECT pg_sleep(0.1); CLOSE outbox_seal; COMMIT');
	ok(wait_for_query($node, $database, $is_valid), 'after the handler has committed, the index is valid');
	$_->quit foreach $handler, $migration;
	is($node->safe_psql($database, $search), '', 'and no invalid one is left');
	$node->safe_psql('postgres', "DROP DATABASE $database WITH (FORCE)");
	return;
}

check_index_beside_handler() unless @ARGV;

my ($run, $not_run) = (0, 0);
# These pages have tests of their own, which run all their blocks and look at more.
my %elsewhere = ('docs/wire-format.md' => 'manual/wire_format', 'docs/capture.md' => 'capture/events_and_order',
	'docs/migrating.md' => 'enqueue/adopt_recipes', 'docs/recovery.md' => 'manual/runbook_streams',
	'docs/managed.md' => 'manual/managed', 'docs/tutorial.md' => 'manual/tutorial',
	'docs/read-models.md' => 'queue/rebuilding');
like(slurp_file("$root/test/t/$elsewhere{$_}.pl"), qr/\Q$_\E/, "$_ is tested by t/$elsewhere{$_}.pl") foreach sort keys %elsewhere;
my %only = map { $_ => 1 } @ARGV;
foreach my $page (grep { m{^(README\.md|docs/(?!reference))} && !$elsewhere{$_} && (!%only || $only{$_}) } @pages)
{
	my $default = lc(($page =~ m{([^/]+)\.md$})[0]) =~ tr/-/_/r;
	# t/manual/uninstalling.pl runs the steps that remove the extension.
	my @blocks = blocks_in($page, page_text($page) =~ s/^## Uninstalling\n.*//msr);

	%made = ();
	foreach my $block (@blocks)
	{
		my $name = "$page, line $block->{line}";

		if ($block->{language} =~ /^(sql|psql)$/)
		{
			is(run_example($block, $default), '', $name);
			if (grep { $_->[0] eq 'not' } @{ $block->{directives} }) { $not_run++ }
			else { $run++ }
		}
		elsif ($block->{language} eq '' && $block->{text} =~ /^(SELECT|INSERT|CREATE|ALTER|BEGIN|GRANT)\b.*;/m)
		{
			fail("$name: SQL that isn't said to be SQL, so it isn't tested");
		}
	}
	foreach my $database (sort keys %made)
	{
		$node->safe_psql($database, 'SELECT outbox.arm()') if $database =~ /_template$/;
		is($node->safe_psql($database, q{SELECT outbox.flush('60 s')}), 't', "$page: what is enqueued in \"$database\" is published");
		my @consumers = split(/\n/,
			$node->safe_psql($database, q{SELECT stream || '.' || durable FROM outbox.subscriptions}));

		$node->safe_psql('postgres', "DROP DATABASE $database WITH (FORCE)");
		# The next page may use the same names.
		ask($nats, "CONSUMER.DELETE.$_") foreach @consumers;
	}
}
cmp_ok($run, '>=', 28, 'examples were run') unless %only;
cmp_ok($not_run, '<', 10, 'few are not');
note("$run examples run, $not_run not");
check_no_crash($node);
done_testing();
