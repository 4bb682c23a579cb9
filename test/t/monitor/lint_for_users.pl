# outbox.lint() shows a producer the findings on its own tables, and reports attributes that CloudEvents forbids.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => "outbox.workers = 0\n");

use_node($node);
sql(qq{
	CREATE ROLE $_; CREATE SCHEMA AUTHORIZATION $_; SELECT outbox.grant_producer('$_');
	SET ROLE $_; CREATE TABLE "T" (id int PRIMARY KEY); SELECT outbox.capture('"T"', '$_');
	ALTER TABLE "T" DISABLE TRIGGER USER})
  foreach qw(ann bob);
sql(q{
	CREATE ROLE heir IN ROLE ann; CREATE ROLE watcher IN ROLE ann, pg_monitor; CREATE ROLE by_hand;
	GRANT USAGE ON SCHEMA outbox TO by_hand; GRANT EXECUTE ON FUNCTION outbox.lint() TO by_hand;
	CREATE FUNCTION tell() RETURNS void LANGUAGE sql AS 'NOTIFY orders'});

my $all = 'ann."T" bob."T" public.tell()';
my %sees = (ann => 'ann."T"', bob => 'bob."T"', heir => 'ann."T"', watcher => $all, by_hand => $all);
foreach my $role (sort keys %sees)
{
	my (undef, $out, $err) =
	  $node->psql('postgres', "SET ROLE $role; SELECT string_agg(DISTINCT object, ' ') FROM outbox.lint()");

	is("$out$err", $sees{$role}, "the findings that $role sees");
}

# For each attribute, the values that are reported and those that are not.
my %values = (
	dataschema => [ [ 'order.v2', '/schemas/2', 'https://x/a b' ], [ 'urn:shop:order:2', 'https://x/a%20b?v=2#/a' ] ],
	content_type => [ [ 'json', 'text/', 'a/b c' ], [ 'application/vnd.a+json', 'text/plain; charset=utf-8' ] ],
	cloudevents_source => [ [ 'my shop', '100%', 'a|b' ], [ '', 'shop', '/my%20shop', 'https://[::1]/shop' ] ]);
foreach my $name (sort keys %values)
{
	foreach my $valid (0, 1)
	{
		foreach my $value (@{ $values{$name}[$valid] })
		{
			my $use = $name eq 'cloudevents_source' ? "SET outbox.$name = '$value'"
			  : "DO \$\$BEGIN PERFORM outbox.enqueue('order', '1', 'placed', '{}', $name => '$value'); END\$\$";

			is(sql("BEGIN; $use; SELECT count(*) FROM outbox.lint() WHERE object || problem ~ '$name'; ROLLBACK"),
				1 - $valid, "$name '$value' is accepted" . ($valid ? '' : ' and reported'));
		}
	}
}

my %is_control = ('a\nb' => 1, 'a\u007f' => 1, 'a\u0085' => 1, 'a b\u00e4\u20ac' => 0);
foreach my $name (qw(aggregate_type aggregate_id event_type))
{
	foreach my $value (sort keys %is_control)
	{
		my $names = join(', ', map { $_ eq $name ? "E'$value'" : "'x'" } qw(aggregate_type aggregate_id event_type));

		is( sql(qq{
				BEGIN; DO \$\$BEGIN PERFORM outbox.enqueue($names, '{}'); END\$\$;
				SELECT count(*) FROM outbox.lint() WHERE problem ~ 'control character.*$name'; ROLLBACK}),
			$is_control{$value},
			"$name '$value' is reported only for a control character");
	}
}
done_testing();
