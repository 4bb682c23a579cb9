# A release's sidecar is updated on its volume, and then its kit. Events flow in between, except with the kit of 1.2.0,
# which has another protocol. In the wrong order they wait for the sidecar's update, and none is lost.
#
# Runs for each release since 1.2.0.

use strict;
use warnings;

use File::Copy qw(copy);
use IPC::Run;
use OutboxRelease;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $from = release_to_update();
my @installs = map { release_install($from) } 1 .. 3;
my $release = "$ENV{OUTBOX_RELEASES}/$from";
my $has_protocol_1 = $from eq '1.2.0';
my $has_captures = is_since($from, '1.4.0');
my $has_queues = is_since($from, '1.6.0');
my $source = new_source('source', kit => 0);
my ($bin) = run_command([ 'pg_config', '--bindir' ]);
my ($nats, $db, $data, $install, @written);

sub owner { return source_sql($source, 'owner', $_[0], $db) }
sub sidecar { return sidecar_sql($data, $_[0]) }
sub sidecar_says { my ($sql, $expected) = @_; return wait_until(60, sub { sidecar($sql) eq $expected }) }

# The command uses the server that lies beside it.
sub start_sidecar
{
	my ($command) = @_;
	my $folder = "$install->{path}/bin";

	unlink("$folder/outbox-sidecar");
	copy($command, "$folder/outbox-sidecar") or die "could not copy $command: $!";
	chmod(oct('755'), "$folder/outbox-sidecar");
	local $ENV{PATH} = "$folder:$ENV{PATH}";
	my $sidecar = OutboxSidecar->start('--source', source_conninfo($source, 'sidecar', $db), '--nats', $nats->url,
		'--data', $data);

	sidecar_says('SELECT 1', 1) or die 'no sidecar: ' . $sidecar->log_text;
	return $sidecar;
}

sub write_events
{
	my $statement = q{SELECT outbox.enqueue(t, '1', 'changed', '{}'), t FROM unnest('{order,invoice,paused}'::text[]) t;};

	push @written, map { [ split(/\|/) ] } split(/\n/, source_sql($source, 'app', $statement x 3, $db));
	return;
}

# Runs the kit while the application writes, and has an open transaction. A writer also goes on before the migration
# commits. Each event has the same aggregate, so the stream must have them in the order of their numbers.
sub update_kit_under_traffic
{
	my $enqueue = q{outbox.enqueue('order', '1', 'traffic', '{}')};
	my $traffic = q{FROM outbox.source_event WHERE event_type = 'traffic'};
	my $loop = qq{DO \$\$ BEGIN
		WHILE NOT (SELECT is_called FROM stop) LOOP
			PERFORM outbox.inbox_accept('traffic', $enqueue);
			COMMIT;
			PERFORM pg_sleep(0.02);
		END LOOP; END \$\$};
	my $errors = '';

	owner('CREATE SEQUENCE stop; GRANT SELECT ON stop TO app');
	my $writer = IPC::Run::start([ 'psql', '-Xq', '-c', $loop, source_conninfo($source, 'app', $db) ], '2>', \$errors);
	my $writes_on = sub {
		my $count = owner("SELECT count(*) $traffic");

		return wait_for_query($source, $db, "SELECT count(*) > $count + 1 $traffic");
	};

	$writes_on->() or die 'no traffic';
	owner('BEGIN;' . slurp_file(kit_file()) . 'COMMIT');
	ok($writes_on->(), "$db: the application writes on after the update");
	# Only that update has had to wait for writers.
	source_sql($source, 'app', q{BEGIN; SELECT outbox.enqueue('open', '1', 'e', '1'); PREPARE TRANSACTION 'open'}, $db);
	owner('BEGIN;' . slurp_file(kit_file()) . q{PREPARE TRANSACTION 'migration'});
	ok($writes_on->(), "$db: and while a further run of the kit is open");
	owner(q{COMMIT PREPARED 'migration'});
	ok($writes_on->(), "$db: and afterwards");
	owner(q{SELECT nextval('stop')});
	$writer->finish;
	is($errors, '', "$db: no write has failed");
	source_sql($source, 'app', q{ROLLBACK PREPARED 'open'}, $db);
	owner('DROP SEQUENCE stop');
	push @written, map { [ $_, 'order' ] } split(/\n/, owner("SELECT event_id $traffic ORDER BY n"));
	return;
}

# A producer of the release uses the view without a new grant, and learns from any sidecar that its event is published.
sub insert_event
{
	my $id = source_sql($source, 'app', q{INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload)
		VALUES ('order', '1', 'inserted', '{}') RETURNING event_id}, $db);
	my $state = "SELECT publish_state FROM outbox.events WHERE event_id = '$id'";

	push @written, [ $id, 'order' ];
	return ok(wait_until(60, sub { source_sql($source, 'app', $state, $db) eq 'published' }),
		"$db: an inserted event is published");
}

# A snapshot and a change of one row. The table goes again, so that the database's dump is that of the kit.
sub capture_rows
{
	owner(q{CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); SELECT outbox.capture('t', 'order');
		CALL outbox.backfill('t'); DELETE FROM t; SELECT outbox.uncapture('t'); DROP TABLE t});
	push @written, map { [ $_, 'order' ] }
	  split(/\n/, owner(q{SELECT event_id FROM outbox.source_event WHERE event_type LIKE 'order.%' ORDER BY n}));
	return;
}

sub keeper { return source_sql($source, 'keeper', $_[0], $db) }

# Leaves a capture of the release, and a backfill that has stopped at a row that is too large.
# Their owner lacks a privilege of producers, so the update grants it nothing.
sub begin_copy
{
	owner(q{SELECT outbox.grant_producer('keeper'); REVOKE ALL ON FUNCTION outbox.enqueue_many FROM keeper;
		CREATE SCHEMA stock; GRANT ALL ON SCHEMA stock TO keeper});
	sidecar(q{SELECT outbox.route('item', 'ITEMS')});
	keeper(q{CREATE TABLE stock.items (id serial PRIMARY KEY, v text, secret text);
		INSERT INTO stock.items (v) VALUES ('a'), (repeat('x', 1100000)), ('c');
		SELECT outbox.capture('stock.items', 'item', columns => '{id,v}')});
	my (undef, undef, $error) =
	  $source->psql($db, q{CALL outbox.backfill('stock.items', batch_size => 1)}, extra_params => [qw(-U keeper)]);

	like($error, qr/too large/, "$db: the release's backfill stops");
	sidecar_says(q{SELECT count(published_at) FROM outbox.events WHERE aggregate_type = 'item'}, 1)
	  or die 'no snapshot';
	return;
}

sub finish_copy
{
	my @expected = (
		'item.snapshot {"id":1,"v":"a"}', 'item.deleted {"id":1,"v":"a"}',
		'item.updated {"id":2,"v":"b"}', 'item.snapshot {"id":2,"v":"b"}',
		'item.snapshot {"id":3,"v":"c"}',
		'item.created {"id":4,"v":"d"}', 'item.deleted {"id":4}');

	keeper(q{UPDATE stock.items SET v = 'b' WHERE id = 2; CALL outbox.backfill('stock.items');
		DELETE FROM stock.items WHERE id = 1; INSERT INTO stock.items (v) VALUES ('d')});
	unlike(owner('SELECT * FROM outbox.health()'), qr/items/, "$db: health() accepts the release's capture");
	keeper(q{SELECT outbox.capture('stock.items', 'item', columns => '{id}'); DELETE FROM stock.items WHERE id = 4;
		SELECT outbox.uncapture('stock.items'); DROP TABLE stock.items});
	wait_until(60, sub { $nats->info('ITEMS')->{messages} >= @expected }) or die 'the copy is incomplete';
	my @found = map { attribute($_, 'type') . " $_->{payload}" } $nats->dump('ITEMS');

	is_deeply([ map { my $id = $_; grep { /"id":$id/ } @found } 1 .. 4 ], \@expected,
		"$db: the release's capture and backfill go on, and its grants suffice for a new capture");
	owner(q{DROP SCHEMA stock; SELECT outbox.revoke_producer('keeper')});
	return;
}

# A stream has exactly the events of its aggregate types, each type's in the order of their commits.
sub stream_has
{
	my ($stream, $name, @types) = @_;
	my @expected = map { my $type = $_; map { $_->[0] } grep { $_->[1] eq $type } @written } @types;
	my %type_of = map { @$_ } @written;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	wait_until(60, sub { (($nats->info($stream) // {})->{messages} // 0) >= @expected });
	my @found = map { $_->{msg_id} } $nats->dump($stream);
	my @by_type = map { my $type = $_; grep { $type_of{$_} eq $type } @found } @types;

	return is_deeply([ scalar @found, @by_type ], [ scalar @expected, @expected ], "$name: $stream has its events");
}

sub events_flow
{
	my ($name) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	write_events();
	stream_has('OUTBOX', $name, 'order');
	return stream_has('INVOICES', $name, 'invoice');
}

# A sidecar probes only when it is idle, and only a kit that offers it.
sub idles_without_errors
{
	my ($sidecar, $name) = @_;
	my @lengths = (-s $source->logfile, length($sidecar->log_text));
	my $news = sub { slurp_file($source->logfile, $lengths[0]) . substr($sidecar->log_text, $lengths[1]) };

	return ok(never_within(2, sub { $news->() =~ /ERROR:|cannot read its source/ }), "$name: neither log has an error")
	  || diag($news->());
}

# Returns when the sidecar's error has named the remedy, and new events have not gone out.
sub events_wait
{
	my ($remedy) = @_;
	my $health = 'SELECT verdict, remedy FROM outbox.health()';

	ok(wait_until(60, sub { sidecar_check($data) =~ /\Q$remedy/ }), "$db: the sidecar names the next step");
	like(owner($health), qr/^critical\|\Q$remedy/m, "$db: so does the source") if $remedy =~ /^Update/;
	write_events();
	my $logged = "SELECT count(*) FROM outbox.events WHERE event_id = '$written[-1][0]'";

	return ok(never_within(1, sub { sidecar($logged) ne '0' }), "$db: events wait");
}

sub refuses_empty_sidecar
{
	my $ask = q{SELECT answer FROM outbox.source_read(jsonb_build_object('protocol', 2, 'claim', 2, 'position', 0,
		'sidecar', gen_random_uuid(), 'name', 'empty', 'version', (SELECT kit FROM outbox.source_version)))};

	like(($source->psql($db, $ask))[2], qr/on its volume.*source_resend/, 'a sidecar without the volume is refused');
	return like(owner("BEGIN; SELECT outbox.source_resend(); $ask; ROLLBACK"), qr/receipt/, 'until it is allowed');
}

# Of the new kit's answers, the sidecar can store only the second, as if it crashed at the others.
sub lose_answers
{
	return sidecar(
		q{CREATE SEQUENCE answers;
		CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'the answer is lost'; END $$;
		CREATE TRIGGER lose BEFORE UPDATE OF progress ON outbox.bridge_source FOR EACH ROW
		WHEN (NEW.progress ? 'receipt' AND nextval('answers') <> 2) EXECUTE FUNCTION lose()});
}

# Copies the volume when it has a receipt, but has not read the events again. Returns the restarted sidecar.
sub interrupt_update
{
	my ($sidecar, $copy) = @_;

	sidecar_says('SELECT last_value > 2 FROM answers', 't') or die 'no answers: ' . $sidecar->log_text;
	$sidecar->finish('TERM');
	system_or_bail('cp', '-a', $data, $copy);
	$sidecar = start_sidecar("$bin/outbox-sidecar");
	sidecar('DROP FUNCTION lose CASCADE');
	return $sidecar;
}

# Another sidecar has published the paused events of this copy.
sub refuses_late_copy
{
	($data, my $query, my $before) = @_;
	my $sidecar = start_sidecar("$bin/outbox-sidecar");

	sidecar('DROP FUNCTION lose CASCADE');
	sidecar_says(q{SELECT state = 'active' OR last_error ~ 'empty directory' FROM outbox.bridge_status}, 't');
	like(sidecar_check($data), qr/^1 .*empty directory/s, 'a late copy with unfinished events is refused');
	is(sidecar($query), $before, 'it keeps its log, with its own event');
	return $sidecar;
}

sub dump_of_kit
{
	my ($name) = @_;
	my ($dump) = run_command([ 'pg_dump', '--schema-only', '-d', $source->connstr($name) ]);

	return $dump =~ s/^\\(?:un)?restrict .*//gmr;
}

my $grants = q{SELECT outbox.grant_producer('app'), outbox.grant_consumer('app'), outbox.grant_bridge('sidecar')};
my $accept = q{SELECT outbox.inbox_accept('billing', '00000000-0000-0000-0000-000000000001')};
my $stored = q{SELECT (SELECT string_agg(r::text, ' ') FROM outbox.routing r),
	(SELECT string_agg(concat(event_id, position, publish_state), ' ' ORDER BY position) FROM outbox.events WHERE position <= %d)};

sub add_source_of_release
{
	$source->safe_psql('postgres', "CREATE DATABASE $db OWNER owner");
	owner(release_kit($from));
	return owner($grants);
}

$source->safe_psql('postgres', 'CREATE ROLE keeper LOGIN');
run_kit($source);
source_sql($source, 'owner', $grants);

foreach my $update ([qw(sidecar kit)], [qw(kit sidecar)])
{
	my @order = @$update;
	# Such an update must cope with lost answers, and with copies of the volume.
	my $is_disturbed = $has_protocol_1 && $order[0] eq 'kit';

	($nats, $db, $install, @written) = (OutboxNats->start, "$order[0]_first_" . $from =~ tr/./_/r, shift @installs);
	$data = PostgreSQL::Test::Utils::tempdir_short() . '/volume';
	add_source_of_release();
	source_sql($source, 'app', $accept, $db);

	my $sidecar = start_sidecar("$release/outbox-sidecar");
	my $version = q{SELECT extversion FROM pg_extension WHERE extname = 'outbox'};

	is(sidecar($version), $from, "$db: the volume is the release's");
	sidecar(q{SELECT outbox.route('invoice', 'INVOICES'), outbox.pause(aggregate_type => 'paused')});
	events_flow("$db, before");
	my ($discarded, $erased) = map { owner("SELECT outbox.enqueue('paused', '$_', 'unwanted', '1')") } 2, 3;

	sidecar_says(q{SELECT count(published_at), count(*) FROM outbox.events}, '6|11') or die 'the sidecar is behind';
	sidecar("SELECT outbox.discard('unwanted', '$discarded')");
	sidecar_says('SELECT count(*) FROM outbox.discarded_events', 1) or die 'not discarded';
	# Without its bridge, the release's sidecar cannot tell the source.
	sidecar('SELECT outbox.unbridge()') if $has_protocol_1 && $order[0] eq 'sidecar';
	sidecar(q{SELECT outbox.erase('paused', '3')});
	# In the log, this looks like an event of the source.
	sidecar(q{SELECT outbox.enqueue('paused', '4', 'own', '1', event_id => gen_random_uuid(), occurred_at => now())});
	begin_copy() if $has_captures;
	lose_answers() if $is_disturbed;
	my $copy = "$data.copy";
	my $query = sprintf($stored, sidecar('SELECT max(position) FROM outbox.events'));
	my $before = sidecar($query);

	foreach my $step (@order)
	{
		if ($step eq 'kit')
		{
			update_kit_under_traffic();
		}
		else
		{
			is($sidecar->finish('TERM'), 0, "$db: the release's sidecar stops");
			system_or_bail('cp', '-a', $data, $copy) if $is_disturbed;
			write_events();
			install_current($install);
			refuses_empty_sidecar() if $is_disturbed;
			$sidecar = start_sidecar("$bin/outbox-sidecar");
			is(sidecar($version), $install->{version}, "$db: the new one updates the volume");
			$sidecar = interrupt_update($sidecar, "$copy.half") if $is_disturbed;
		}
		if ($step eq $order[1])
		{
			finish_copy() if $has_captures;
			capture_rows();
			insert_event();
		}
		elsif ($step eq 'kit' || $has_protocol_1)
		{
			events_wait($step eq 'kit' ? 'Update the sidecar' : 'Run the outbox-source.sql');
			next;
		}
		events_flow("$db, with the new $step");
		idles_without_errors($sidecar, "$db, with only the new $step") if $step eq $order[0];
		ok($before ne '' && sidecar($query) eq $before, "$db, with the new $step: the route and the log are kept");
	}

	is(sidecar(q{SELECT count(*) FROM outbox.events WHERE event_type = 'own'}), 1, "$db: the sidecar's event stays");
	is(sidecar('SELECT count(*) FROM outbox.bridge_gap'), 0, "$db: the update is no takeover");
	ok(sidecar_says('SELECT saved FROM outbox.bridge_status', 't'), "$db: the volume hands over what it knows");
	is(owner("SELECT count(*) FROM outbox.source_event WHERE event_id = '$erased' AND payload <> ''"), 0,
		"$db: the source is erased");
	ok(wait_for_query($source, $db, q{SELECT bool_and(publish_state = 'failed') FROM outbox.events
		WHERE event_type = 'unwanted'}), "$db: what the release has given up is failed");
	$sidecar->finish('TERM');
	$data .= '2';
	$sidecar = start_sidecar("$bin/outbox-sidecar");
	events_flow("$db, without the volume");
	my $ce_source = $has_protocol_1 ? '/outbox/postgres' : "/outbox/$db";

	is_deeply([ grep { $_ ne $ce_source } map { attribute($_, 'source') } $nats->dump('OUTBOX') ], [],
		"$db: ce-source stays");
	sidecar(q{SELECT outbox.resume(aggregate_type => 'paused')});
	stream_has('OUTBOX', "$db, after the pause", qw(order paused));
	ok(wait_until(60, sub { sidecar_check($data) =~ /^0 ok/ }), "$db: the sidecar is healthy") or diag(sidecar_check($data));
	is(source_sql($source, 'app', $accept, $db), 'f', "$db: the inbox remembers");
	# The update that brings queues leaves out the privileges that can create one.
	owner('GRANT EXECUTE ON FUNCTION outbox.subscribe_queue, outbox.hold_queue, outbox.rebuild_queue TO app')
	  if !$has_queues;
	# The second run drops the objects that only the release has used.
	run_kit($source, $db);
	is(dump_of_kit($db), dump_of_kit('shop'), "$db: the kit and its privileges are those of a new one");
	is($sidecar->finish('TERM'), 0, "$db: the sidecar stops");
	if ($is_disturbed)
	{
		refuses_late_copy("$copy.half", $query, $before)->finish('TERM');
		$sidecar = refuses_late_copy($copy, $query, $before);
		sidecar(q{SELECT outbox.discard('stale', event_id) FROM outbox.events WHERE publish_state = 'pending'});
		ok(sidecar_says('SELECT state FROM outbox.bridge_status', 'active'), 'without such events it takes over');
		$sidecar->finish('TERM');
	}
	$nats->stop;
}

# Two volumes of 1.3.0 work in turn, and the first one is updated.
if ($from eq '1.3.0')
{
	($nats, $db, $install, @written) = (OutboxNats->start, 'in_turn', shift @installs);
	my $volumes = PostgreSQL::Test::Utils::tempdir_short();

	add_source_of_release();
	foreach my $volume (qw(first second first))
	{
		$data = "$volumes/$volume";
		my $sidecar = start_sidecar("$release/outbox-sidecar");

		write_events();
		stream_has('OUTBOX', "the turn of the $volume volume", qw(order invoice paused));
		wait_until(60, sub { owner('SELECT events FROM outbox.source_waiting(1)') == 0 }) or die 'not finished';
		$sidecar->finish('TERM');
	}
	install_current($install);
	my $updated = start_sidecar("$bin/outbox-sidecar");
	sidecar_says('SELECT state FROM outbox.bridge_status', 'active') or die 'not active';
	is(sidecar('SELECT after, (SELECT checked FROM outbox.verify(from_position => up_to + 1)) FROM outbox.bridge_gap'),
		'9|9', 'the update records an earlier takeover as a gap');
	$updated->finish('TERM');
}

check_no_crash($source);
done_testing();
