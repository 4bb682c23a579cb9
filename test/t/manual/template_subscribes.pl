# "One database per test" of docs/testing.md keeps tests apart if the migrations subscribe.

use strict;
use warnings;

use OutboxDocs;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start, create_extension => 0,
	extra => "max_worker_processes = 20\noutbox.retry_max_delay = 200ms");
my ($section) = page_text('docs/testing.md') =~ /^## One database per test$(.*?)(?:^## |\z)/ms;
my @blocks = $section =~ /^```p?sql\n(.*?)^```/msg;
use_node($node);

sql('CREATE ROLE shop_test; CREATE DATABASE shop_template');
sql_in('shop_template', $blocks[0] . <<'SQL');
CREATE TABLE invoices (test text);
CREATE FUNCTION write_invoice(m outbox.message) RETURNS void LANGUAGE sql
AS 'INSERT INTO public.invoices VALUES (m.event_type)';
SELECT outbox.subscribe('OUTBOX', 'billing', 'public.write_invoice');
SQL

# The earlier copies stay, as those of parallel tests do.
my @tests = map { "shop_test_$_" } 1 .. 3;
foreach my $test (@tests)
{
	my $url = OutboxNats->start->url;

	sql(s/shop_test_1/$test/gr =~ s{nats://[^']+}{$url}r) foreach grep { /^(?:CREATE|ALTER) DATABASE/ } @blocks;
	is(sql_in($test, 'SELECT count(*) FROM invoices'), 0, "$test begins without invoices");
	sql_in($test, "SELECT outbox.arm(); SELECT outbox.enqueue('order', i, '$test', '{}') FROM generate_series(1, 10) i");
	ok(wait_for_query($node, $test, 'SELECT count(*) >= 10 FROM invoices', timeout => 15), 'and handles its events');
}
is(sql_in($_, 'SELECT test, count(*) FROM invoices GROUP BY 1'), "$_|10", "$_ has only its own") foreach @tests;

sql(q{CREATE EXTENSION outbox; SELECT outbox.enqueue('order', 1, 'other', '{}'); SELECT outbox.flush()});
ok(never_within(1, sub { sql_in('shop_template', 'SELECT count(*) FROM invoices') }), 'the template handles nothing');

check_no_crash($node);
done_testing();
