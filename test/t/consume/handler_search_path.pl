# A database's owner chooses the search_path of handlers. That finds the owner's tables and
# functions, and never lets them stand in for those of others.
use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.workers = 0\noutbox.retry_max_delay = 200ms");
my $published = 0;

# The test's own sessions stay out of the owner's way.
local $ENV{PGOPTIONS} = '-c search_path=public';

# Lets a handler of the superuser with this definition take one message.
sub handle_by
{
	my ($definition) = @_;

	sql("CREATE OR REPLACE FUNCTION safe.handle(m outbox.message) RETURNS text $definition");
	publish('s.a');
	return ++$published;
}

sub plpgsql { my ($statement) = @_; return "LANGUAGE plpgsql AS \$\$ DECLARE t text; BEGIN $statement; RETURN t; END \$\$" }

prepare_publishing($node, $nats);
sql(q{
	CREATE ROLE owner LOGIN;
	ALTER DATABASE postgres OWNER TO owner;
	CREATE SCHEMA safe;
	CREATE TABLE public.audit (what text);
	CREATE FUNCTION safe.handle(m outbox.message) RETURNS text LANGUAGE sql AS 'SELECT NULL';
	SET ROLE owner;
	CREATE SCHEMA app;
	CREATE TABLE app.orders (what text);
	CREATE FUNCTION app.label(bigint) RETURNS text LANGUAGE sql AS $$ SELECT 'order' $$;
	CREATE SEQUENCE app.ran;
	CREATE FUNCTION app.lower(text) RETURNS text LANGUAGE sql AS $$ SELECT nextval('app.ran')::text $$;
	CREATE FUNCTION app.to_json(bigint) RETURNS text LANGUAGE sql AS $$ SELECT nextval('app.ran')::text $$;
	CREATE FUNCTION app.joined(text, bigint) RETURNS text LANGUAGE sql AS $$ SELECT nextval('app.ran')::text $$;
	CREATE OPERATOR app.|| (FUNCTION = app.joined, LEFTARG = text, RIGHTARG = bigint);
	CREATE VIEW app.audit AS SELECT nextval('app.ran')::text AS what;
	CREATE DOMAIN app.text AS text CHECK (nextval('app.ran') > 0);
	ALTER DATABASE postgres SET search_path = app, pg_catalog});
$nats->tool('create', 'S', 's.>');
sql(q{SELECT outbox.subscribe('S', 'd', 'safe.handle', max_attempts => 1)});

shows('position = ' . handle_by(plpgsql('INSERT INTO orders VALUES (label(m.stream_sequence)), (lower(m.stream))')), 'a handler relies on the path');
is(sql('SELECT what FROM app.orders'), "order\ns", 'it gets the owner\'s table and function, and the built-in function');

foreach my $case (
	[ 'function app.to_json', plpgsql('t := to_json(m.stream_sequence)') ],
	[ 'operator app.||', plpgsql('t := (SELECT m.stream || m.stream_sequence)') ],
	[ 'relation app.audit', plpgsql('PERFORM what FROM audit') ],
	[ 'function app.to_json', 'LANGUAGE sql AS $$ SELECT to_json(m.stream_sequence)::text $$' ])
{
	my ($object, $definition) = @$case;
	my $sequence = handle_by($definition);

	shows("position < $sequence AND strpos(last_error, '$object') > 0", "$object is refused");
	sql('ALTER FUNCTION safe.handle SET search_path = pg_catalog, public');
	shows("position = $sequence AND parked = 0", 'the message waits until the handler has a path of its own');
}
is(sql('SELECT is_called FROM app.ran'), 'f', 'none of the owner\'s stand-ins has run');

sql('ALTER FUNCTION safe.handle OWNER TO owner');
shows('parked = 0 AND position = ' . handle_by(plpgsql('t := to_json(m.stream_sequence)')), 'a handler that belongs to the database\'s owner');
is(sql('SELECT is_called FROM app.ran'), 't', 'uses that owner\'s overloads');

check_no_crash($node);
done_testing();
