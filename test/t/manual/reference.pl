# The reference is what the catalog and its templates say. Each example runs as a role that has only the access
# which the entry names, and gives the result that it prints.

use strict;
use warnings;

use OutboxDocs;
use OutboxNode;
use OutboxSource;
use OutboxSql;
use OutboxStreams qw(ask);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my @kinds = qw(producer consumer relay reader monitor operator);
my @pages = grep { m{^docs/reference/} } pages();
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "max_worker_processes = 16\noutbox.retry_max_delay = 200ms\n");

use_node($node);
add_source($node);
sql(join('', map { "CREATE ROLE $_ LOGIN;" } @kinds, 'bridge'));
sql('CREATE DATABASE kit OWNER owner');
run_kit($node, 'kit');
source_sql($node, 'owner', "SELECT outbox.grant_$_('$_')", 'kit')
  foreach qw(producer consumer reader monitor operator bridge);

SKIP:
{
	skip 'the reference is that of PostgreSQL 15', 2 if sql('SHOW server_version_num') !~ /^15/;
	my $made = PostgreSQL::Test::Utils::tempdir();
	my @generated = grep { page_text($_) =~ m{\A<!-- scripts/generate } } @pages;

	command_ok([ checkout() . '/scripts/reference', $node->connstr('postgres'), $node->connstr('kit'), $made ],
		'the templates are complete');
	is_deeply({ map { s/^docs//r => page_text($_) } 'docs/reference.md', @generated },
		{ map { s/^\Q$made\E//r => slurp_file($_) } glob("$made/*.md $made/*/*.md") },
		'the pages are what scripts/generate writes');
}

my $kit_page = page_text('docs/reference/kit.md');
my %internal = map { $_ => 1 } split(/\n/, sql(q{SELECT proname FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace}));
delete @internal{ map { split } page_text('sql/public.list') =~ /^[a-z].*/mg };
my @granted = grep { !$internal{$_} } split(/\n/, sql_in('kit', q{
	SELECT object FROM outbox.privileges WHERE privilege = 'EXECUTE' AND object !~ '^source_'
	UNION SELECT verb || kind FROM outbox.privileges, unnest('{grant_, revoke_}'::text[]) verb
	WHERE kind <> 'public' AND kind !~ ' of '}));
my @reasons =
  sql_in('kit', q{SELECT pg_get_functiondef('outbox.health'::regproc)}) =~ /'(?:warning|critical)', '(\w+)'/g
  or die 'the kit has no reasons';
is_deeply([ grep { $kit_page !~ /\b$_\(/ } @granted ], [], "the kit's page has its functions");
is_deeply([ grep { $kit_page !~ /`$_`/ || page_text('docs/failures.md') !~ /`$_`/ } @reasons ],
	[], 'that page and failures.md have its reasons');

# A remedy names a section of failures.md, and the first line of that section names the reason.
my %first_line = page_text('docs/failures.md') =~ /^### (.+)\n(.+)/mg;
my @leads = map { [ split(/\|/) ] } split(/\n/, sql('SELECT reason, section FROM outbox.health_reasons'));
my $kit_health = sql_in('kit', q{SELECT pg_get_functiondef('outbox.health'::regproc)});
my ($standby_remedy) = $kit_health =~ /standby_remedy CONSTANT (.*?);/s;
foreach my $statement ($kit_health =~ /RETURN QUERY(.*?);$/msg)
{
	my ($reason) = $statement =~ /'(?:warning|critical)', '(\w+)'/ or next;
	my ($section) = ($reason eq 'standby_absent' ? $standby_remedy : $statement) =~ /failures\.md, "([^"]+)"/;

	push @leads, [ $reason, $section // 'no section' ];
}
my $kit_adoptions = sql_in('kit', q{SELECT pg_get_functiondef('outbox.source_adoption_findings'::regproc)});
push @leads, [ $1, $2 ] while $kit_adoptions =~ /'(adoption_\w+)', (?:'\w+', '|.*failures\.md, ")([^'"]+)/g;
my $kit_queues = sql_in('kit', q{SELECT pg_get_functiondef('outbox.source_queue_findings'::regproc)});
push @leads, [ $1, $2 ] while $kit_queues =~ /\('(\w+)', '(?:warning|critical)', '([^']+)'/g;
my $kit_requests = sql_in('kit', q{SELECT pg_get_functiondef('outbox.source_request_findings'::regproc)});
push @leads, [ $kit_requests =~ /'warning', '(\w+)'.*failures\.md, "([^"]+)"/s ];
is(join(', ', map { "@$_" } grep { ($first_line{ $_->[1] } // '') !~ /^Reasons?: .*`$_->[0]`/ } @leads),
	'', 'each reason of the extension and of the kit leads to its section, where a search finds it');
my %is_reason = map { $_->[0] => 1 } @leads;
is_deeply([ grep { !$is_reason{$_} } map { /`(\w+)`/g } grep { /^Reasons?: / } values %first_line ],
	[], 'and the sections list no other reasons');

# The first column of the table of differences has names, and links to whole pages of the reference.
my ($differences) = page_text('docs/managed.md') =~ /^## Differences from the extension$(.*?)^## /ms;
my $subjects = join(' ', $differences =~ /^\|(.*?)\|/mg);
my $linked = join('', map { page_text("docs/$_") } $subjects =~ m{\((reference/[\w-]+\.md)\)}g);
my %covered = map { $_ => 1 } $subjects =~ /`(\w+)/g, $linked =~ /(?:^## outbox\.|<a id="outbox)(\w+)/mg;
my %in_kit = map { $_ => 1 } split(/\n/, sql_in('kit', q{
	SELECT proname FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace
	UNION SELECT relname FROM pg_class WHERE relnamespace = 'outbox'::regnamespace}));
is(join(' ', grep { !$in_kit{$_} && !$covered{$_} } map { split } page_text('sql/public.list') =~ /^[a-z].*/mg),
	'', 'each public name is in the kit or in the table of differences');
my @absent = map { /`(\w+)/g } $differences =~ /^\|(.*?)\| They don't exist/mg or die 'the table has no such row';
is(join(' ', grep { $in_kit{$_} } @absent), '', 'and the kit has none that the table calls absent');

# Returns the public functions and views that a kind of role may use in a database.
sub usable
{
	my ($db, $kind) = @_;
	my %is_public = map { $_ => 1 } map { split } page_text('sql/public.list') =~ /^[a-z].*/mg;

	return grep { $is_public{$_} } split(/\n/, sql_in($db, qq{
		SELECT proname FROM pg_proc
		WHERE pronamespace = 'outbox'::regnamespace AND has_function_privilege('$kind', oid, 'EXECUTE')
		UNION SELECT relname FROM pg_class
		WHERE relnamespace = 'outbox'::regnamespace AND has_any_column_privilege('$kind', oid, 'SELECT')}));
}

sql('CREATE DATABASE extension');
sql_in('extension', 'CREATE EXTENSION outbox;' . join('', map { "SELECT outbox.grant_$_('$_');" } @kinds));
my %named = map { $_ => 1 } $subjects =~ /`(\w+)/g;
foreach my $kind (grep { $_ ne 'relay' } @kinds)
{
	my %may_use = map { $_ => 1 } usable('kit', $kind);
	my @denied = grep { $in_kit{$_} && !$may_use{$_} } usable('extension', $kind);

	is(join(' ', sort grep { !$named{$_} } @denied), '', "the table names what the kit denies to each $kind");
}
sql_in($_, 'CREATE TABLE plain (id int PRIMARY KEY, secret text); CREATE TABLE forced (LIKE plain INCLUDING ALL);
	ALTER TABLE forced ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY') foreach qw(extension kit);
foreach my $case ([ 'except_columns', q{'plain', 'a', except_columns => '{secret}'} ],
	[ 'row-level security', q{'forced', 'b'} ])
{
	my ($name, $arguments) = @$case;
	my %error = map { $_ => ($node->psql($_, "BEGIN; SELECT outbox.capture($arguments)"))[2] } qw(extension kit);

	unlike($error{extension}, qr/ERROR/, "the extension captures with $name");
	like($error{kit}, qr/ERROR.*\Q$name/s, 'the kit refuses that');
	like($differences, qr/^\| `capture\(\)`.*\Q$name/m, 'as the table says');
}
sql('DROP DATABASE extension WITH (FORCE)');

# Returns the entry of a name, and the entries to which it refers for all of its signature or columns.
sub entry
{
	my ($name) = @_;
	my @entries = map { split(/^(?=## )/m, page_text($_)) } grep { !/kit\.md/ } @pages;
	my $entry = join('', grep { /\A## outbox\.$name\n|<a id="outbox$name">/ } @entries);
	my @models = $entry =~ /(?:and result are those of|same columns as) \[`outbox\.(\w+)/g;

	return join('', $entry, map { entry($_) } @models);
}

my %entries = map { $_ => entry($_) } map { split } page_text('sql/public.list') =~ /^[a-z].*/mg;

# The entries of these views leave their columns to psql, which describes them to any role.
foreach my $view (qw(rules rule_triggers lint_functions absence_losses former_marks route_partitions))
{
	my $shown = $node->safe_psql('postgres', "SET ROLE monitor;\n\\d+ outbox.$view");
	my @described = $shown =~ /^(\w+)\|.*\|(?:plain|main|extended)\|\S/mg;

	like($entries{$view}, qr/`\\d\+ outbox\.$view`/, "the entry of $view refers to psql");
	is("@described", sql("SELECT string_agg(attname, ' ' ORDER BY attnum) FROM pg_attribute
		WHERE attrelid = 'outbox.$view'::regclass"), 'which describes each of its columns');
	$entries{$view} .= join(' ', map { "`$_`" } @described);
}

foreach my $case ([ 'an aggregate_id', '`aggregate_id` may also be' ], [ 'a json payload', '`payload` may also be' ])
{
	my ($overload, $words) = @$case;
	my ($line) = $entries{enqueue} =~ /^(\Q$words\E.*)/m;

	is(join(' ', sort 'enqueue', $line =~ /`(\w+)\(\)`/g), sql(qq{
		SELECT string_agg(DISTINCT proname::text, ' ' ORDER BY proname::text) FROM pg_proc
		WHERE pronamespace = 'outbox'::regnamespace AND obj_description(oid, 'pg_proc') ^@ 'the same with $overload'}),
		"the entry of enqueue() names each function that has an overload for $overload");
}

my @members = grep { exists $entries{ $_->[0] } } map { [ split(/\|/) ] } split(/\n/, sql(q{
	SELECT proname, unnest(proargnames) || ' ' FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace
	UNION SELECT relname, '`' || attname || '`' FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
	WHERE relnamespace = 'outbox'::regnamespace AND col_description(c.oid, attnum) IS NOT NULL AND attnum > 0}))
  or die 'nothing is public';
my @settings = split(/\n/, sql(q{SELECT name FROM pg_settings WHERE name ~ '^outbox\.(?!test_)'}));
is(join("\n", map { "@$_" } grep { $entries{ $_->[0] } !~ /(?<!\w)\Q$_->[1]/ } @members),
	'', 'each public argument and column is in its entry');
is_deeply([ grep { page_text('docs/reference/settings.md') !~ /^\| `\Q$_\E`/m } @settings ],
	[], 'each setting has a row');

sub run_example
{
	my ($page, $db, $block) = @_;
	my @login = $db eq 'kit' ? qw(-U owner) : ();
	my $example = $block->{text} =~ s/host=db\.example\.com[^']*/source_conninfo($node)/er;
	my ($result) = $example =~ /^-- Result: (.*)/m;

	foreach my $directive (@{ $block->{directives} })
	{
		my ($word, $rest) = @$directive;

		return if $word eq 'not';
		@login = ('-U', $rest) if $word eq 'role';
		sql_in($db, $rest) if $word eq 'setup';
		wait_for_query($node, $db, $rest) or die "$page: $rest" if $word eq 'after';
	}
	my ($code, $out, $err) = $node->psql($db, $example, extra_params => \@login);
	is($code == 0 ? '' : $err, '', "$page, line $block->{line}");
	is((split(/\n/, $out))[-1], $result =~ s/ \| /|/gr, "$page, line $block->{line}: the result") if defined $result;
	return;
}

# The server's own relays are turned off for the last page.
foreach my $page ((grep { !/outside-relays/ } @pages), 'docs/reference/outside-relays.md')
{
	my @examples = grep { $_->{language} eq 'sql' } blocks($page) or next;
	my $db = $page =~ m{/kit\.md$} ? 'kit' : 'examples';

	if ($page =~ /outside-relays/)
	{
		$node->append_conf('postgresql.conf', 'outbox.workers = 0');
		$node->restart;
	}
	# The examples of queues receive the messages that they have put, so the stream must bring no others.
	$nats->tool('delete', 'OUTBOX') if $page =~ m{/queues\.md$};
	if ($db ne 'kit')
	{
		sql("CREATE DATABASE $db");
		sql_in($db, 'CREATE EXTENSION outbox; GRANT CREATE ON SCHEMA public TO producer, consumer;'
			  . join('', map { "SELECT outbox.grant_$_('$_');" } @kinds));
	}
	run_example($page, $db, $_) foreach @examples;
	my @consumers = split(/\n/, sql_in($db, q{SELECT stream || '.' || durable FROM outbox.subscriptions}));

	sql("DROP DATABASE $db WITH (FORCE)");
	# The next page may use the same names.
	ask($nats, "CONSUMER.DELETE.$_") foreach @consumers;
}
check_no_crash($node);
done_testing();
