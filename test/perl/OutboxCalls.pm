# OutboxCalls.pm
#
# A call of each function and procedure of the extension, and a query of each view, for the sweeps.
# They are made from the catalog, so a new function is swept without a change here, unless it needs
# an argument that no other function has.

use strict;
use warnings;

package OutboxCalls;

use Exporter 'import';
use List::Util qw(uniq);

our @EXPORT = qw(create_subjects all_calls);

my $EVENT = '00000000-0000-4000-8000-000000000001';
my $REPLAY = q{target_stream => 'AGAIN', target_prefix => 'again'};

# An argument gets the first of these that is listed: "function.argument", "argument type", "argument", or its type.
my %VALUES = (
	aggregate_type => q{'order'}, aggregate_id => q{'1'}, event_type => q{'placed'}, event_id => "'$EVENT'",
	'aggregate_type text[]' => q{'{order}'}, 'aggregate_id text[]' => q{'{id}'}, 'event_id uuid[]' => "'{$EVENT}'",
	'aggregate_id uuid' => "'$EVENT'", 'event_type text[]' => q{'{placed}'}, 'payload jsonb[]' => q{ARRAY['{}']},
	'rule_save.kind' => q{'guard'}, 'rule_save.settings' => q{(SELECT definition FROM outbox.rules WHERE kind = 'guard')}, json => q{'{}'},
	'adopt.table' => q{'public.unadopted'}, stream => q{'ORDERS'}, durable => q{'billing'}, handler => q{'public.handle'},
	'queue text' => q{'mail'}, 'subscribe_queue.durable' => q{'mail'}, 'take.event_id' => q{md5('mail')::uuid},
	'take_many.event_ids' => q{ARRAY[md5('mail')::uuid]}, 'begin_attempt.event_ids' => q{ARRAY[md5('mail')::uuid]},
	'give_back_many.messages' => q{'[]'}, 'hold_queue.durable' => q{'mail'},
	'rebuild_queue.durable' => q{SELECT 'mail' FROM outbox.hold_queue('ORDERS', 'mail')},
	conninfo => q{'host=/nonexistent'}, 'count_giving_way.query' => q{'SELECT count(*) FROM public.orders'},
	subject_template => q{'orders.{aggregate_id}'}, stream_config => q{'{}'}, caller => 'to_regrole(current_user)', 'caller name' => 'current_user',
	role => 'current_user', 'role oid' => 'to_regrole(current_user)', 'role name' => q{'someone'},
	target => q{'public.orders'}, table => q{'public.messages'}, 'unused_id.table' => q{'subscription'}, child => '0',
	batch_id => '(SELECT batch_id FROM outbox.replay_job ORDER BY requested_at LIMIT 1)',
	'outbox.replay_job' => '(SELECT j FROM outbox.replay_job j ORDER BY requested_at LIMIT 1)',
	'outbox.routing' => '(SELECT r FROM outbox.routing r LIMIT 1)',
	'"char"' => q{'t'}, text => q{'x'}, 'text[]' => q{'{x}'}, name => q{'x'}, jsonb => q{'{}'}, bytea => q{'x'}, uuid => "'$EVENT'", 'uuid[]' => "'{$EVENT}'",
	integer => '1', bigint => '1', 'bigint[]' => q{'{1}'}, 'double precision' => '1', boolean => 'false', interval => q{'0'},
	'timestamp with time zone' => 'now()');

# What a function needs beyond its required arguments to get past its first checks.
my %ALSO = (
	redrive => q{aggregate_type => 'order'}, discard => q{aggregate_type => 'order'}, purge => q{older_than => '0'},
	replay => $REPLAY, adopt => q{preset => 'debezium'}, rebuild_queue => 'replay_is_done => true');

# Creates the objects that the calls name.
sub create_subjects
{
	my ($node) = @_;

	return $node->safe_psql('postgres', <<"SQL");
SET client_min_messages = error;
CREATE ROLE someone;
CREATE TABLE orders (id integer PRIMARY KEY, note text);
CREATE TABLE messages (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload text);
CREATE TABLE unadopted (LIKE messages INCLUDING ALL);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
SELECT outbox.route('order', 'ORDERS'), outbox.capture('orders', 'order'), outbox.guard('orders', 'order'), outbox.adopt('messages', 'debezium');
SELECT outbox.subscribe('ORDERS', 'billing', 'handle');
SELECT outbox.subscribe_queue('ORDERS', 'mail');
SELECT outbox.put_message('mail', 'user', '1', 'born', '{}', md5('mail')::uuid);
SELECT outbox.receive('mail', 1, '1 day');
SELECT outbox.enqueue('order', '1', 'placed', '{}', event_id => '$EVENT');
SELECT outbox.replay($REPLAY);
SQL
}

sub _value
{
	my ($function, $name, $type) = @_;
	my ($key) = grep { exists $VALUES{$_} } "$function.$name", "$name $type", $name, $type;

	return '(' . (defined $key ? $VALUES{$key} : 'NULL') . ")::$type";
}

sub _call_of
{
	my ($line) = @_;
	my ($kind, $name, $reads, $is_exposed, $optional, @arguments) = split(/\t/, $line);
	my @values = map { (/^VARIADIC/ ? 'VARIADIC ' : '') . _value($name, /^(?:VARIADIC )?(\w*):(.*)/) } @arguments;
	my @nulls = map { s/\w*:/NULL::/r } @arguments;
	my $call = sub { $kind eq 'v' ? "SELECT count(v::text) FROM outbox.$name v" : ($kind eq 'p' ? 'CALL' : 'SELECT') . " outbox.$name(" . join(', ', @_) . ')' };
	my @with_null;

	foreach my $i (0 .. $#values)
	{
		push @with_null, $call->(@values[ 0 .. $i - 1 ], $nulls[$i], @values[ $i + 1 .. $#values - $optional ]) if $i <= $#values - $optional;
	}
	return {
		name => $name, reads => $reads eq 't', is_exposed => $is_exposed eq 't',
		usual => $call->(@values[ 0 .. $#values - $optional ], $ALSO{$name} // ()),
		others => [ @arguments ? uniq($call->(@values), $call->(@nulls), @with_null) : () ]
	};
}

# Returns a hash for each function, procedure and view:
#   usual        a statement that is meant to succeed
#   others       statements with all optional arguments, and with nulls
#   reads        whether it is declared not to write
#   is_exposed   whether it is written in C, or is there for some role to call; a trigger's function is not
sub all_calls
{
	my ($node) = @_;

	return map { _call_of($_) } split(/\n/, $node->safe_psql('postgres', <<'SQL'));
SELECT concat_ws(E'\t', p.prokind, p.proname, p.provolatile <> 'v',
	p.prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) AND
		(l.lanname = 'c' OR obj_description(p.oid) !~ '^(part of|retired)' AND p.proname !~ '^adoption_'
			AND EXISTS (SELECT FROM outbox.privileges g WHERE g.object = p.proname)),
	p.pronargdefaults,
	(SELECT string_agg(CASE a.mode WHEN 'v' THEN 'VARIADIC ' ELSE '' END || coalesce(a.name, '') || ':' || a.type::regtype, E'\t' ORDER BY a.n)
	 FROM unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]), p.proargnames, p.proargmodes) WITH ORDINALITY a (type, name, mode, n)
	 WHERE coalesce(a.mode, 'i') IN ('i', 'b', 'v')))
FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.pronamespace = 'outbox'::regnamespace
UNION ALL
SELECT concat_ws(E'\t', 'v', relname, true, true, 0) FROM pg_class WHERE relnamespace = 'outbox'::regnamespace AND relkind = 'v'
ORDER BY 1
SQL
}

1;
