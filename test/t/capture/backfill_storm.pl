# Writers insert, update, move and delete rows during a backfill, whose process is killed in the middle.
# No writer fails, and a consumer that applies the stream ends with a copy of the table.

use strict;
use warnings;

use IPC::Run;
use JSON::PP;
use OutboxSql;
use OutboxTest;
use Test::More;

my $ROWS = 4000;
my $WRITERS = 3;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "log_statement = none\nrestart_after_crash = on");
use_node($node);

sub start
{
	my ($statement) = @_;
	my $session = { output => '' };

	$session->{handle} = IPC::Run::start([ 'psql', '-Xq', '-d', $node->connstr('postgres'), '-c', 'SET ROLE app', '-c', $statement ],
		'<', \'', '>&', \$session->{output}, IPC::Run::timeout(slack(120)));
	return $session;
}

sub finish
{
	my ($session) = @_;

	$session->{handle}->finish;
	return $session->{output};
}

# Four rows share an aggregate. Each writer has aggregates of its own, so that only the backfill could make one fail.
# Half of the changes are near the place that the backfill has reached.
sql(<<"SQL");
CREATE ROLE app;
GRANT CREATE ON SCHEMA public TO app;
SELECT outbox.grant_producer('app');
SET ROLE app;
CREATE TABLE lines (basket int, line int, region int, n int, PRIMARY KEY (basket, line, region)) PARTITION BY LIST (region);
CREATE TABLE lines_0 PARTITION OF lines FOR VALUES IN (0);
CREATE TABLE lines_1 PARTITION OF lines FOR VALUES IN (1);
INSERT INTO lines SELECT i / 4, i, i % 2, 0 FROM generate_series(0, $ROWS - 1) i;
CREATE SEQUENCE line_numbers START $ROWS;
CREATE TABLE storm AS SELECT true AS goes_on;
SELECT outbox.capture('lines', 'basket', '{basket}');

CREATE FUNCTION some_basket(writer int) RETURNS int LANGUAGE sql
RETURN (SELECT CASE WHEN random() < 0.5 THEN random() * $ROWS ELSE coalesce(max(rows_read), 0) + random() * 100 END::int
        / 4 / $WRITERS * $WRITERS + writer FROM outbox.backfills);

CREATE PROCEDURE write(writer int) LANGUAGE plpgsql AS \$\$
DECLARE
    here int;
    there int;
    one int;
BEGIN
    IF writer = 0 THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL REPEATABLE READ;
    END IF;
    WHILE (SELECT goes_on FROM storm) LOOP
        FOR step IN 1 .. 3 LOOP
            here := some_basket(writer);
            there := some_basket(writer);
            SELECT line INTO one FROM lines WHERE basket = here ORDER BY random() LIMIT 1 FOR UPDATE NOWAIT;
            CASE floor(random() * 5)
                WHEN 0 THEN INSERT INTO lines VALUES (here, nextval('line_numbers'), 0, 0);
                WHEN 1 THEN UPDATE lines SET n = n + 1 WHERE basket = here AND line = one;
                WHEN 2 THEN UPDATE lines SET region = 1 - region WHERE basket = here AND line = one;
                WHEN 3 THEN UPDATE lines SET basket = there WHERE basket = here AND line = one;
                WHEN 4 THEN DELETE FROM lines WHERE basket = here AND line = one;
            END CASE;
            PERFORM pg_sleep(random() * 0.01);
        END LOOP;
        IF random() < 0.2 THEN ROLLBACK AND CHAIN; ELSE COMMIT AND CHAIN; END IF;
    END LOOP;
END \$\$;

-- The backfill can't end before it is killed. The delay leaves time for changes between reading and enqueueing.
CREATE TABLE barrier AS SELECT $ROWS / 8 AS basket;
CREATE FUNCTION may_pass(basket int, line int) RETURNS boolean LANGUAGE plpgsql AS \$\$
BEGIN
    WHILE \$1 >= (SELECT b.basket FROM barrier b) LOOP PERFORM pg_sleep(0.01); END LOOP;
    PERFORM pg_sleep(0.01) WHERE line % 25 = 0;
    RETURN true;
END \$\$;
SQL

my $backfill = q{CALL outbox.backfill('lines', condition => 'may_pass(basket, line)', batch_size => 100)};
my @writers = map { start("CALL write($_)") } 0 .. $WRITERS - 1;
wait_for_query($node, 'postgres', 'SELECT count(*) > 10 FROM outbox.events') or die 'the writers do not write';
my $call = start($backfill);
wait_for_query($node, 'postgres', "SELECT rows_read > $ROWS / 4 FROM outbox.backfills") or die 'the backfill does not advance';

kill('KILL', sql('SELECT pid FROM outbox.backfills')) or die "could not kill the backfill: $!";
finish($call);
unlike(finish($_), qr/ERROR/, 'before the crash, a writer has no error') foreach @writers;
wait_for_query($node, 'postgres', q{SELECT state = 'interrupted' FROM outbox.backfills}) or die 'the server does not return';

sql("UPDATE barrier SET basket = 2 * $ROWS");
@writers = map { start("CALL write($_)") } 0 .. $WRITERS - 1;
like(finish(start($backfill)), qr/continues after.*is done/s, 'the backfill continues, and ends during the storm');
sql('UPDATE storm SET goes_on = false');
is(finish($_), '', 'after the crash, a writer has no error') foreach @writers;
ok(wait_drained($node, 'postgres'), 'all events are published');

my @messages = $nats->dump('OUTBOX');
my (%copy, %seen, %types, @stale);
foreach my $message (grep { !$seen{ $_->{msg_id} }++ } @messages)
{
	my $row = decode_json($message->{payload});
	my $type = attribute($message, 'type');
	my ($key, $value) = ("$row->{basket}|$row->{line}", "$row->{region}|$row->{n}");

	$types{$type} = 1;
	# A later change could hide a stale snapshot from the comparison at the end.
	push @stale, $key if $type eq 'basket.snapshot' && ($copy{$key} // $value) ne $value;
	$copy{$key} = $type eq 'basket.deleted' ? 'deleted' : $value;
}
is(join(' ', sort keys %types), 'basket.created basket.deleted basket.snapshot basket.updated', 'the stream has all kinds of events');
is_deeply([ check_order($nats, 'OUTBOX', \@messages) ], [], '... in order');
is("@stale", '', 'no snapshot contradicts the event before it');
is_deeply([ sort map { "$_|$copy{$_}" } grep { $copy{$_} ne 'deleted' } keys %copy ], [ sort split(/\n/, sql('TABLE lines')) ],
	'the copy equals the table');

check_no_crash($node, allow => qr/signal 9/);
done_testing();
