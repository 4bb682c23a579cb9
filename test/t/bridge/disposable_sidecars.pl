# Two promises, on a drawn history. Whatever happens to sidecars, consumers see what one lasting sidecar would have
# sent. And what outbox.erase() calls clean is clean and stays so, while a second source on the same NATS loses nothing.
# SIDECAR_SEED and SIDECAR_ROUNDS choose another history. OutboxPromises.pm is the oracle.

use strict;
use warnings;

use Digest::MD5 qw(md5);
use List::Util qw(first);
use OutboxCheapRead;
use OutboxClock;
use OutboxContainer;
use OutboxPromises;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

my ($seed, $rounds) = ($ENV{SIDECAR_SEED} // 385, $ENV{SIDECAR_ROUNDS} // 8);
my ($draws, %decks, @history, %broken);

sub pick { my @choices = @_; return $choices[ unpack('N', md5("$seed " . ++$draws)) % @choices ] }
sub one_in { return pick(1 .. $_[0]) == 1 }
sub did { my ($what) = @_; push @history, $what; return note($what) }
sub complain { my ($promise, $example) = @_; return $broken{$promise}++ || did("BROKEN: $promise: $example") }

# As pick(), but no choice comes again before all the others have come.
sub deal
{
	my @choices = @_;
	my $deck = $decks{"@choices"} //= [];

	@$deck = @choices if !@$deck;
	return splice(@$deck, pick(0 .. $#$deck), 1);
}

# ------------------------------------------------------------ the deployment

my %plan = (
	envelope => pick(qw(binary structured structured bare)),
	keep => pick('3 days', '3 days', '0'),
	own_source => one_in(2),
	workers => pick(1, 1, 2),
	neighbour => pick(qw(shop crm)),
	first_host => pick(('none') x 6, qw(cut swallow standby)),
	editor => pick(('plain') x 3, qw(bom cr crlf)),
	user => pick(('postgres') x 7, 'nameless'),
	fs_group => one_in(5),
	starts_early => one_in(3),
	policy => pick(qw(skip block)),
	ids => pick('NULL', 'gen_random_uuid()'));
did(join(', ', map { "$_ " . ($plan{$_} || 0) } sort keys %plan));

my $nats = OutboxNats->start(user => 'test', password => 'test');
my $oracle = OutboxPromises->new(nats => $nats, complain => \&complain, subjects => [qw(outbox billing parts)]);
my $settings = "listen_addresses = '127.0.0.1'\nmax_connections = 50\nlog_statement = none";
local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
my $other = new_source('other', extra => $settings);
my $source = do
{
	local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
	new_source('source', kit => 0, allows_streaming => 1, extra => $settings);
};
my $url = 'postgresql://sidecar@' . first_host() . 'HOST/shop?connect_timeout=2';

# The sidecar that works, all that are well, and those that are stopped, frozen or cut off.
my ($holder, @well, @away);
my (%route, %paused, $containers, $clock);

sub first_host
{
	return '' if $plan{first_host} eq 'none';
	if ($plan{first_host} eq 'standby')
	{
		my $standby = OutboxCluster->new('standby');

		$source->backup('base');
		$standby->init_from_backup($source, 'base', has_streaming => 1);
		$standby->start;
		return '127.0.0.1:' . $standby->port . ',';
	}
	my $proxy = OutboxProxy->start(target => $source->port);
	$proxy->mode($plan{first_host});
	return '127.0.0.1:' . $proxy->port . ',';
}

sub new_container
{
	my $name = 'sidecar' . ++$containers;
	my $file = PostgreSQL::Test::Utils::tempdir_short() . '/settings';
	my $end = { cr => "\r", crlf => "\r\n" }->{ $plan{editor} } // "\n";
	my @lines = (
		'outbox.max_payload = 4kB # for dead letters', "outbox.poison_policy = $plan{policy}", 'fsync = off',
		'outbox.max_open_aggregates = 1000 # for pages of 250 events',
		"outbox.envelope = $plan{envelope}", "outbox.workers = $plan{workers}",
		$plan{own_source} ? "outbox.cloudevents_source = '/example.com/shop'" : (),
		"include_if_exists '$file.typo'",
		one_in(2) ? "outbox.subject_template = 'outbox.{aggregate_type}.{event_path}'" : ());

	append_to_file($file, ($plan{editor} eq 'bom' ? "\xEF\xBB\xBF" : '') . join($end, @lines, ''));
	return OutboxContainer->new(name => $name, source => $source, nats => $nats, url => $url, typo => "$file.typo",
		user => $plan{user} eq 'nameless' ? nameless_user() : undef,
		options => [ '--keep', $plan{keep}, '--config', $file ]);
}

sub bring_up
{
	my ($sidecar) = @_;

	did("$sidecar->{name} " . (-e $sidecar->host ? 'comes back' : 'starts empty'));
	$sidecar->network($_ => 'forward') foreach qw(nats source);
	$sidecar->password('secret');
	$sidecar->thaw;
	$sidecar->stop if unlink($sidecar->{typo});
	if (!$sidecar->{command})
	{
		system_or_bail('chmod', '-R', 'g+rw', $sidecar->host) if $plan{fs_group} && -e $sidecar->host;
		$sidecar->start->sql('SHOW outbox.max_payload') eq '4kB' or die 'a line of --config is ignored';
	}
	@away = grep { $_ != $sidecar } @away;
	push @well, $sidecar;
	return $sidecar;
}

sub set_aside
{
	my ($sidecar) = @_;

	@well = grep { $_ != $sidecar } @well;
	push @away, $sidecar;
	shift(@away)->remove if @away > 3;
	return $sidecar;
}

# Time passes in small steps, so that whoever is well can renew a lease.
sub spend
{
	foreach (1 .. $_[0])
	{
		pass_time(1);
		sleep(0.05);
	}
	return;
}

# ------------------------------------------------------------------- writers

sub session { return OutboxPsql::session($source, user => 'app', database => 'shop') }
sub ours { return grep { $_->{source} eq 'ours' } $oracle->events }
sub aggregate { return (pick(qw(order invoice)), pick(1, 2, 'a "b".c')) }
sub events_of { my ($type, $id) = @_; return grep { $_->{type} eq $type && $_->{id} eq $id } ours() }
sub void { my ($why, @events) = @_; @$_{qw(banned optional stuck)} = ($why, 1, 0) foreach @events; return }

sub run
{
	my ($session, $sql) = @_;

	$session->start($sql);
	my ($out, $error) = $session->finish;
	die "$sql: $error" if $error;
	return $out;
}

sub enqueue
{
	my ($session, $type, $id, %more) = @_;
	my $event = $oracle->add(source => 'ours', type => $type, id => $id, stream => $route{$type} // 'OUTBOX',
		ce_source => $plan{own_source} ? '/example.com/shop' : '/outbox/shop',
		banned => $paused{$type} && 'paused', %more);
	my $payload = $event->{marker} . 'x' x ($more{padding} // 0);
	my $arguments = "event_id => $plan{ids}" . ($more{arguments} // '');

	$event->{uuid} = run($session, qq{SELECT outbox.enqueue('$type', '$id', 'was.set', '["$payload"]', $arguments)});
	return $event;
}

# One transaction begins first and ends last. The neighbour has aggregates of the same names.
sub write_some
{
	my ($slow, $fast) = (session(), session());
	my $end = pick('COMMIT', 'COMMIT', 'ROLLBACK', q{PREPARE TRANSACTION 'p'});

	run($slow, 'BEGIN');
	my @slow = map { enqueue($slow, 'order', 'slow') } 1 .. pick(1, 3);
	enqueue($fast, aggregate()) foreach 1 .. pick(2, 6, 20);
	run($slow, $end);
	run($slow, q{COMMIT PREPARED 'p'}) if $end =~ /PREPARE/;
	void('rolled back', @slow) if $end eq 'ROLLBACK';
	return enqueue(OutboxPsql::session($other, user => 'app', database => $plan{neighbour}), 'order', pick(1, 2),
		source => 'theirs', stream => 'OUTBOX', banned => 0, ce_source => "/outbox/$plan{neighbour}");
}

sub has_read
{
	my ($sidecar, $event) = @_;

	return $sidecar->try_sql("SELECT count(*) FROM outbox.events WHERE event_id = '$event->{uuid}'");
}

sub await_reading
{
	my $event = enqueue(session(), 'probe', 1);

	return wait_until(20, sub { $holder = first { has_read($_, $event) } @well }) || die 'no sidecar reads';
}

# Waits for each event that nothing holds back.
sub settle
{
	my %stuck;

	await_reading();
	my $blocks = sub { $_->{stuck} && ($plan{policy} eq 'block' || !$_->{padding}) };
	my @due = grep { !($stuck{"@$_{qw(source type id)}"} ||= $blocks->()) } $oracle->events;
	@due = grep { !$_->{stuck} && !$_->{banned} && !$_->{optional} } @due;
	wait_until(40, sub { $oracle->has_applied(@due) })
	  or die 'events do not arrive: ' . join(', ', map { "@$_{qw(marker type id)}" } grep { !$_->{sent} } @due);
	return await_reading();
}

# Waits until the source knows all that the sidecar has done so far. No event of before may be repeated then.
sub await_report
{
	settle();
	my @applied = grep { $_->{applied} && !$_->{banned} } ours();
	my $ids = join(',', map { $_->{uuid} } @applied);
	wait_until(20, sub { !$holder->sql("SELECT count(*) FROM outbox.events
		WHERE event_id = ANY ('{$ids}') AND publish_state IN ('pending', 'processing')") }) or die 'events stay open';
	spend(3);
	await_reading() foreach 1 .. 3;
	$oracle->hear;
	$_->{banned} = 'long finished' foreach @applied;
	return;
}

# ----------------------------------------------------------------- operators

my $ERASE = q{SELECT place, remaining, detail FROM outbox.erase('%s', '%s')};

sub operate { my ($call) = @_; did("$holder->{name}: $call"); return $holder->sql("SELECT outbox.$call") }
sub source_health { return source_sql($source, 'owner', 'SELECT * FROM outbox.health()') }

sub await_saving
{
	return wait_until(20, sub { $holder->sql('SELECT saved FROM outbox.bridge_status') eq 't' }) || die 'not saved';
}

sub change_route
{
	my ($type, $stream) = (pick(qw(order invoice)), deal(qw(BILLING BILLING PARTS OUTBOX)));

	operate($stream eq 'OUTBOX' ? "unroute('$type')"
		: "route('$type', '$stream', partitions => " . ($stream eq 'PARTS' ? 2 : 1) . ')');
	$oracle->watch($stream eq 'PARTS' ? qw(PARTS_0 PARTS_1) : $stream);
	$route{$type} = $stream;
	$_->{stream} = $stream foreach grep { $_->{type} eq $type && !$_->{applied} } ours();
	return await_saving();
}

sub lift
{
	my ($ban) = @_;

	$oracle->hear;
	$_->{banned} = 0 foreach grep { ($_->{banned} // '') eq $ban } ours();
	return;
}

sub pause_or_resume
{
	my $type = (keys %paused)[0] // pick(qw(order invoice));

	lift('paused');
	operate(%paused ? "resume('$type')" : "pause('$type')");
	%paused = %paused ? () : ($type => 1);
	$_->{banned} ||= 'paused' foreach grep { $paused{ $_->{type} } && !$_->{applied} } ours();
	return await_saving();
}

# An event that holds up its aggregate: a scheduled one, or one that is too large.
sub get_stuck
{
	my @how = pick([ padding => 5000 ], [ arguments => q{, not_before => now() + interval '1 day'} ])->@*;
	my @aggregate = one_in(2) ? aggregate() : ('payment', $draws);
	my $event = enqueue(session(), @aggregate, @how, stuck => 1, banned => 'scheduled or refused');

	did("@$event{qw(marker type id)} is stuck by @how");
	return await_reading();
}

sub discard
{
	get_stuck();
	foreach my $event (grep { $_->{stuck} } ours())
	{
		operate("discard('cancelled', event_id => '$event->{uuid}')") or die "$event->{marker} is not found";
		wait_until(20, sub { $holder->sql("SELECT 1 FROM outbox.discarded_events WHERE event_id = '$event->{uuid}'") })
		  or die 'an event is not discarded';
		void('discarded', $event);
	}
	return await_saving();
}

sub error_of
{
	my ($event) = @_;
	my $query = "SELECT error_code, last_error FROM outbox.dead_letters WHERE event_id = '$event->{uuid}'";

	wait_until(20, sub { $holder->sql($query) }) or die "$event->{marker} is no dead letter";
	return $holder->sql($query);
}

# The stream refuses an event of one sidecar, and the next sidecar is told to send it after all.
sub make_dead_letter
{
	$nats->tool('update', 'OUTBOX', '--max-msg-size', 2000);
	my $event = enqueue(session(), 'letter', $draws, padding => 3000, stuck => 1);

	did("$event->{marker} fails with " . ($event->{error} = error_of($event)));
	await_report();
	$nats->tool('update', 'OUTBOX', '--max-msg-size', -1);
	$event->{banned} = 'a dead letter';
	$event->{overtaken} = $plan{policy} eq 'skip';
	enqueue(session(), @$event{qw(type id)});
	return settle();
}

sub redrive
{
	foreach my $event (grep { $_->{stuck} && $_->{type} eq 'letter' } ours())
	{
		complain('a dead letter has lost its error', error_of($event)) if error_of($event) ne $event->{error};
		$oracle->hear;
		@$event{qw(stuck banned)} = (0, 0);
		operate("redrive('$event->{uuid}')");
		settle();
	}
	return;
}

sub replay
{
	$nats->tool('create', 'COPIES', 'copies.>') if !$nats->info('COPIES');
	$oracle->watch('COPIES');
	my $start = $holder->sql('SELECT coalesce(max(up_to), 0) + 1 FROM outbox.bridge_gap');
	operate("replay(target_stream => 'COPIES', target_prefix => 'copies', from_position => $start)");
	wait_until(30, sub { !$holder->sql(q{SELECT count(*) FROM outbox.replays WHERE state <> 'done'}) })
	  or die 'a replay does not end';
	return await_saving();
}

sub dump_of
{
	my ($dump, $error) = run_command([ 'pg_dump', @_ ]);

	return $dump =~ /dump complete/ ? $dump : die "pg_dump: $error";
}

# A place that the result does not name counts as clean. An event must also leave the streams if the source still
# keeps it, or if its message names a ce-source that nobody else has.
sub judge_erasure
{
	my ($result, $may_be_late, @events) = @_;
	my %left = map { /^([^|]*)\|(?!0\|)/ ? ($1 => 1) : () } split(/\n/, $result);
	my @provable = grep { $plan{keep} && !$_->{forgotten} || $plan{own_source} && $plan{envelope} ne 'bare' } @events;

	did('  ' . $result =~ s/\n/; /gr);
	if (grep { !/^(?:stream|NATS files)/ } keys %left)
	{
		return $may_be_late ? 0 : die 'an erasure is incomplete without a cause';
	}
	$oracle->hear;
	void('erased', @events);
	foreach my $stream (qw(OUTBOX BILLING PARTS_0 PARTS_1 COPIES))
	{
		$_->{gone}{$stream} = 'which was reported' foreach @provable;
		$_->{gone}{$stream} = 'which was called clean' foreach $left{"stream $stream"} ? () : @events;
	}
	return 1;
}

sub check_tables
{
	my @erased = grep { ($_->{banned} // '') eq 'erased' } ours();

	return $oracle->must_lack('the source', dump_of('-a', source_conninfo($source, 'owner')), @erased);
}

# A writer may have enqueued before the call, and commit during it or after it.
sub erase
{
	my @aggregate = @_ ? @_ : aggregate();
	my $commits = @_ ? 'before' : deal(qw(before before before during after));
	my ($writer, $operator) = (session(), $holder->session);

	did("$holder->{name}: erase @aggregate, whose writer commits $commits the call");
	run($writer, 'BEGIN');
	enqueue($writer, @aggregate);
	run($writer, 'COMMIT') if $commits eq 'before';
	my @events = events_of(@aggregate);
	$_->{optional} = 1 foreach @events;
	$operator->start(sprintf($ERASE, @aggregate));
	within($commits eq 'during' ? 0.5 : 8, sub { $operator->has_answer }) if $commits ne 'before';
	run($writer, 'COMMIT') if $commits ne 'before';
	my ($result, $error) = $operator->finish;
	die "erase: $error" if $error;
	judge_erasure($result, $commits ne 'before', @events) or return erase(@aggregate);
	$oracle->must_lack('the log', $holder->sql('TABLE outbox.events'), @events);
	check_tables();
	return enqueue($writer, @aggregate);
}

# -------------------------------------------------------------------- faults

# After a clean stop, no lease has to run out.
sub await_takeover
{
	my ($is_clean) = @_;
	my $event = enqueue(session(), 'probe', 1);
	my $is_read = sub { grep { has_read($_, $event) } @well };

	return if $is_clean && wait_until(15, $is_read);
	complain('a clean stop keeps the lease', $holder->{name}) if $is_clean;
	return wait_until(30, sub { spend(5); $is_read->() }) || die 'no sidecar takes over';
}

sub outage
{
	my $side = deal(qw(nats source));

	did("no sidecar reaches $side for 75 seconds");
	$_->network($side => 'cut') foreach @well;
	write_some();
	enqueue(session(), 'probe', 1);
	spend(75);
	wait_until(20, sub { source_health() =~ /^critical\|(?!launcher)/ })
	  or complain('the source does not tell of an outage', source_health());
	$_->network($side => 'forward') foreach reverse @well;
	spend(15);
	return settle();
}

# The source comes back from a dump, on a clock that is behind. Positions have jumped since, and a spare may be the
# first to reach it. The manual says to repeat later erasures.
sub restore_source
{
	my @aggregate = aggregate();

	add_spare($away[-1] // new_container()) if @well < 2;
	await_report();
	my $dump = dump_of('--create', source_conninfo($source, 'owner'));
	my $dumped = $oracle->events;
	erase(@aggregate) if !grep { !$_->{applied} && !$_->{optional} } events_of(@aggregate);
	set_aside($holder)->stop;
	add_spare($holder);
	await_report();
	did('the source is restored');
	@$_{qw(forgotten optional)} = (1, 1) foreach grep { $_->{n} >= $dumped } ours();
	lift('long finished');
	$_->network(source => 'cut') foreach @well;
	$source->safe_psql('postgres', "DROP DATABASE shop WITH (FORCE);\n$dump");
	set_clock($clock -= 120);
	enqueue(session(), @aggregate) foreach 1 .. 3;
	pick($holder, (grep { $_ != $holder } @well) x 3)->network(source => 'forward');
	await_takeover();
	$_->network(source => 'forward') foreach @well;
	settle();
	erase(@aggregate);
	return operate('forget_bridge_alarm()');
}

sub take_snapshot
{
	write_some();
	return did("$holder->{name} is copied to " . set_aside($holder->copy_to(new_container()))->{name});
}

sub add_spare
{
	my ($spare) = @_;

	bring_up($spare);
	wait_until(15, sub { $spare->check =~ /^0 |blocked/ && $spare->sql('TABLE outbox.bridge_status') !~ /starting/ })
	  or complain('a second sidecar fails --check', $spare->check);
	return;
}

# The call goes to a spare, or its sidecar is killed in the middle of it. The manual says to call again.
sub erase_in_trouble
{
	my @aggregate = aggregate();
	my $call = sprintf($ERASE, @aggregate);

	$_->{optional} = 1 foreach events_of(@aggregate);
	if (my $spare = first { $_ != $holder } @well)
	{
		did("the spare $spare->{name}: erase @aggregate");
		complain('a spare erases', $spare->{name}) if $spare->try_sql($call);
	}
	else
	{
		did("$holder->{name} is killed while it erases @aggregate");
		(my $operator = $holder->session)->start($call);
		sleep(pick(0.02, 0.1, 0.2, 0.4));
		set_aside($holder)->stop('crash');
		bring_up(pick($holder, new_container()));
		await_takeover();
	}
	settle();
	return erase(@aggregate);
}

my %FATES = (
	'is stopped' => sub { $_[0]->stop },
	'is replaced in a rolling deploy' => sub { add_spare(new_container()); write_some(); $_[0]->stop },
	'restarts with a typo' => sub { $_[0]->stop; append_to_file($_[0]{typo}, "outbox.envelope = x\n"); $_[0]->start },
	'is killed' => sub { $_[0]->stop('crash') },
	'is frozen' => sub { $_[0]->freeze },
	'loses the source' => sub { $_[0]->network(source => pick(qw(cut swallow))) },
	'loses NATS' => sub { $_[0]->network(nats => pick(qw(cut swallow))) },
	'has a stale password' => sub { $_[0]->password('rotated'); $_[0]->network(nats => $_) foreach qw(cut forward) });

# No process can tell that it was frozen between its look at the clock and its write to a socket. So a sidecar is
# frozen only with a backlog, when it has no such socket.
sub replace_holder
{
	my $fate = deal(sort keys %FATES);
	my $has_backlog = one_in(2) || $fate eq 'is frozen';

	$holder->network(nats => 'cut') if $has_backlog;
	my $former = $holder;
	write_some();
	my $writer = session();
	enqueue($writer, aggregate()) foreach 1 .. deal(0, 15, 15, 15, 20, 20, 300);
	await_reading() if $has_backlog;
	did("$former->{name} $fate" . ($has_backlog ? ', with a backlog' : ''));
	$FATES{$fate}->(set_aside($former));
	write_some();
	my $volume = pick(undef, undef, grep { !$_->{command} } @away);
	bring_up($volume // new_container()) if !@well;
	return await_takeover($fate =~ /stopped|rolling/);
}

# --------------------------------------------------------------- the history

sub expect_advice
{
	my ($advice) = @_;

	return if !@well;
	return wait_until(15, sub { $well[0]->check =~ /^1 .*\Q$advice/s }) || complain('no remedy', $well[0]->check);
}

sub set_up
{
	$other->safe_psql('postgres', 'ALTER DATABASE shop RENAME TO crm') if $plan{neighbour} eq 'crm';
	OutboxContainer->new(name => 'neighbour', source => $other, nats => $nats,
		url => "postgresql://sidecar\@HOST/$plan{neighbour}")->start;
	bring_up(new_container()) if $plan{starts_early};
	expect_advice('outbox-source.sql');
	run_kit($source);
	note_cheap_pages($source);
	expect_advice('grant_bridge');
	source_sql($source, 'owner', q{SELECT outbox.grant_producer('app'), outbox.grant_bridge('sidecar')});
	return @well || bring_up(new_container());
}

sub play_round
{
	my @steps = (\&change_route, \&change_route, \&pause_or_resume, \&pause_or_resume, \&get_stuck, \&discard, \&replay,
		\&erase, \&erase_in_trouble, \&take_snapshot, \&take_snapshot, \&outage, \&restore_source, \&replay,
		\&make_dead_letter, \&make_dead_letter);

	foreach my $wait (\&settle, \&await_report)
	{
		write_some();
		$wait->();
		deal(@steps)->();
	}
	replace_holder();
	settle();
	redrive();
	deal(\&erase, \&erase, \&discard, \&write_some)->();
	add_spare(pick($away[0], $away[-1], $away[-1])) if !one_in(4) && @away;
	settle();
	set_aside($_)->stop foreach grep { $_ != $holder && one_in(2) } @{ [@well] };
	return;
}

# All that was held back becomes due, before the eyes of every sidecar that is left.
sub finish
{
	pause_or_resume() if %paused;
	discard();
	add_spare($away[0]) while @away;
	settle();
	pass_time(25 * 3600);
	write_some();
	await_report();
	check_tables();
	wait_until(20, sub { source_health() !~ /^critical/ }) or complain('the source is ill', source_health());
	set_aside($_)->stop foreach grep { $_ != $holder } @{ [@well] };
	return $oracle->consume;
}

# A deploy must not hide the loss of a stream, whether the former sidecar has noticed it or not.
sub lose_stream
{
	my $alarm = sub { source_health() =~ /stream_lost_events/ };
	my $is_noticed = one_in(2);

	did('the stream is lost ' . ($is_noticed ? 'before' : 'during') . ' a deploy');
	$holder->stop if !$is_noticed;
	$nats->tool('delete', 'OUTBOX');
	$_->{optional} = 1 foreach $oracle->events;
	enqueue(session(), 'probe', 1);
	wait_until(30, $alarm) or die 'the loss is not noticed' if $is_noticed;
	set_aside($holder)->stop;
	bring_up(new_container());
	await_takeover();
	return wait_until(30, $alarm) || complain('a lost stream is called healthy', source_health());
}

eval { set_up(); play_round() foreach 1 .. $rounds; finish(); lose_stream(); 1 } or do
{
	complain('the history ends early', $@);
	did("$_->{name}: " . $_->check . $_->try_sql('TABLE outbox.bridge_status')) foreach @well;
	$oracle->consume;
};
is_deeply(\%broken, {}, 'both promises hold')
  or diag(join("\n", "SIDECAR_SEED=$seed SIDECAR_ROUNDS=$rounds", @history));
cmp_ok(scalar(grep { $_->{applied} } $oracle->events), '>', 10 * $rounds, 'the consumer has applied events');
cmp_ok(scalar(cheap_pages($source)), '>', $rounds, 'the cheap read has served pages');
check_no_crash($source);

done_testing();
