# Drawn applications write a captured table under the last release and under this tree. Both give the same answers,
# send the same messages in each aggregate's order, and end with the same table, captures and verdicts.
# Two concurrent writers wait alike, and no row of a consumer's copy is right only under the release.
#
# TWIN_SEED, TWIN_SCALE and TWIN_RELEASE choose another run. A failure prints its history.

use strict;
use warnings;

use List::Util qw(first);
use OutboxApplication qw(one_of chance);
use OutboxInterleaving;
use OutboxPsql;
use OutboxTest;
use OutboxTwin;
use OutboxTwinApplication;
use OutboxTwinOrders;
use PostgreSQL::Test::Utils;
use Test::More;

my $ROLES = <<'SQL';
CREATE ROLE owner IN ROLE pg_read_server_files; CREATE ROLE writer IN ROLE pg_read_server_files;
GRANT CREATE ON DATABASE postgres TO owner; SELECT outbox.grant_producer('owner');
GRANT SET ON PARAMETER deadlock_timeout TO owner, writer;
SQL

my @sides = my ($release, $checkout) = start_sides(initdb => [ '--encoding=UTF8', '--locale=C' ],
	extra => "outbox.allow_reset = on\nautovacuum = off\njit = off\nlog_statement = none");
$_->{node}->safe_psql('postgres', $ROLES) foreach @sides;
my ($superuser, $version) = split(/\|/,
	$checkout->{node}->safe_psql('postgres', q{SELECT user, current_setting('server_version_num')::int / 10000}));
my $file = PostgreSQL::Test::Utils::tempdir() . '/rows';
append_to_file($file, join('', map { join("\t", $_, $_ % 3, $_ % 2, $_ + 1) . "\n" } 0 .. 7));

my ($app, @history, @scenes, %has_diverged, %count);

# -------------------------------------------------------------------- sessions

sub session
{
	my ($side, $name) = @_;

	return $side->{sessions}{$name} //= OutboxPsql::session($side->{node}, user => $superuser, database => 'postgres',
		application_name => $name, search_path => 'app', statement_timeout => slack(30) . 's');
}

# Runs a query that is no part of the history, and returns its output.
sub ask
{
	my ($side, $query, $name) = @_;
	my $session = session($side, $name // 'judge');

	$session->start($query);
	my ($out, $error) = $session->finish;
	die "the $side->{name} refuses $query: $error" if $error;
	return $out;
}

# The context of a report is left out, because it has the lines of the extension's own functions.
# A deadlock's detail has process ids, so the aggregate that its victim has waited for takes its place.
sub report_text
{
	my ($report) = @_;

	($report->{D}) = ($report->{W} // '') =~ /\Awhile waiting .* (aggregate ".*)/ if $report->{C} eq '40P01';
	return join(' | ', map { s/\n/ /gr } grep { defined } @$report{qw(S C M D H)});
}

# The checkout renames the triggers of a capture with a condition, so that they fire first. A release needs a user for that.
sub order_triggers_alike
{
	my $renamed = q{SELECT tgname, tgrelid::regclass FROM pg_trigger WHERE tgname ~ '^[_!]outbox_capture' AND tgparentid = 0};

	foreach my $trigger (split(/\n/, ask($checkout, $renamed)))
	{
		my ($name, $table) = split(/\|/, $trigger);
		my $former = ask($release, "SELECT tgname FROM pg_trigger WHERE tgrelid = '$table'::regclass AND ltrim(tgname, '_!') = ltrim('$name', '_!')");

		ask($release, qq{ALTER TRIGGER "$former" ON $table RENAME TO "$name"}) if $former ne $name;
	}
	return;
}

# Runs a step of the history on both sides, and returns whether it has succeeded.
# It ends the history if the sides differ in their error, because their tables or sequences may differ from then on.
sub step
{
	my ($name, $query) = @_;
	my @errors;

	push @history, sprintf('/* %d, %s */ %s;', @history + 1, $name, $query =~ s/\n\z//r);
	session($_, $name)->start($query) foreach @sides;
	foreach my $side (@sides)
	{
		my ($out, $error) = session($side, $name)->finish;
		my @reports = map { report_text($_) } session($side, $name)->reports;

		$side->{view}{ sprintf('step %03d: answer to %s', scalar @history, $name) } =
		  [ map { +{ %$_, query => $query } } lines($side, $out, @reports) ];
		push @errors, $error ? $reports[-1] : '';
	}
	die "parted\n" if $errors[0] ne $errors[1];
	order_triggers_alike() if $query =~ /outbox\.capture\(|CREATE TRIGGER/;
	$count{ $errors[0] ? 'refused' : 'taken' }++;
	return !$errors[0];
}

sub turn_item
{
	my ($side, $turn) = @_;
	my @outcome = $turn->{waits_for} ? "waits for $turn->{waits_for}"
	  : ('ends', split(/\n/, $turn->{out}), map { report_text($_) } @{ $turn->{reports} });

	return { text => mask($side, join(' | ', "step $turn->{step} of $turn->{writer}", @outcome)) };
}

# Runs the statements of two writers on both sides, in one drawn order. The facts are for the list of differences.
# Sides that wait or answer differently have diverged: their copies are judged, but not their messages and tables.
sub race
{
	my ($statements, %facts) = @_;
	my @turns = draw_turns(%$statements);
	my @traces;

	foreach my $turn (@turns)
	{
		$turn->{step} = @history + 1;
		push @history, "/* $turn->{step}, $turn->{writer}, concurrent */ $turn->{query};";
	}
	foreach my $side (@sides)
	{
		my %writers = map { $_ => session($side, $_) } keys %$statements;
		my @items = map { turn_item($side, $_) } interleave(\%writers, session($side, 'judge'), @turns);

		$side->{view}{ sprintf('step %03d: two writers', scalar @history) } = [ map { +{ %$_, %facts } } @items ];
		push @traces, join("\n", map { $_->{text} } @items);
	}
	$count{races}++;
	$count{'races with a wait'}++ if $traces[1] =~ /waits for/;
	$count{'races with a deadlock'}++ if $traces[1] =~ /40P01/;
	$has_diverged{ scalar @history } = 1 if $traces[0] ne $traces[1];
	return;
}

# ---------------------------------------------------------------------- scenes

sub one_statement { return step(one_of(qw(a b)), $app->statement($file)) }

sub transaction
{
	my $name = one_of(qw(a b));

	step($name, 'BEGIN ISOLATION LEVEL ' . one_of('READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'));
	foreach (0 .. rand(4))
	{
		step($name, 'SAVEPOINT s');
		step($name, step($name, $app->statement($file)) && chance(0.8) ? 'RELEASE s' : 'ROLLBACK TO s');
	}
	return step($name, one_of(('COMMIT') x 5, 'ROLLBACK')) if chance(0.8);
	return step($name, q{PREPARE TRANSACTION 'p'}) && step($name, q{COMMIT PREPARED 'p'});
}

sub define { my ($call) = @_; return step('owner', $call) }

sub capture { return define($app->capture(@{ $app->{tables} })) }

sub backfill
{
	my $condition = $app->{filter} // 'true';

	step('owner', "CALL outbox.backfill('$_', condition => '$condition', batch_size => " . one_of(3, 1000) . ')')
	  foreach @{ $app->{tables} };
	return;
}

sub migration
{
	my $column = 'c' . @history;

	return step('owner', one_of('ALTER TABLE t ALTER label TYPE varchar(50)', 'CREATE INDEX ON t (basket)',
		"ALTER TABLE t ADD $column int DEFAULT 5", "ALTER TABLE t ADD $column int; ALTER TABLE t DROP $column",
		'ALTER TABLE t RENAME id TO ident; ALTER TABLE t RENAME ident TO id', 'VACUUM FULL t'));
}

sub migrate_secrets
{
	return if !@{ $app->{secrets} };
	step('owner', $_) foreach $app->secret_migration;
	return step('a', "UPDATE t SET password = $app->{secrets}[-1] || ' copied', n = n + 1");
}

sub write_beside_a_shadow
{
	step('stager', 'SET ROLE writer; CREATE TEMP TABLE staging ()');
	step('stager', $app->statement($file)) foreach 1 .. 3;
	return;
}

sub two_writers { return race({ map { $_ => $app->concurrent_transaction($file) } qw(a b) }) }

sub ship_orders
{
	my @orders = $app->new_orders;

	step('owner', $app->placement($_)) or die "an order is refused\n" foreach @orders;
	return race({ $app->shipments(@orders) }, has_one_aggregate => @orders == 1);
}

# ------------------------------------------------------------------- histories

sub right_copy { my ($side) = @_; return { map { split(/\|/) } split(/\n/, ask($side, $app->right_copy)) } }

sub last_position { my ($side) = @_; return ask($side, 'SELECT coalesce(max(position), 0) FROM outbox.events') }

sub set_up
{
	# An old snapshot prevents pruning, so that statements meet the rows of both tables in the same order.
	ask($_, 'BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT', 'holder') foreach @sides;
	step('owner', $_) or die "the schema is refused\n" foreach 'SET ROLE owner', $app->schema;
	step('owner', "INSERT INTO t ($OutboxApplication::COLUMNS) VALUES " . join(', ', map { $app->row($_) } 1 .. 4));
	$_->{first_copy} = right_copy($_) foreach @sides;
	step('owner', $_) foreach $app->triggers;
	step($_, 'SET ROLE ' . one_of(qw(writer writer owner NONE))) foreach qw(a b);
	step('a', q{SET TimeZone = 'Asia/Tokyo'}) if chance(0.7);
	step('a', 'CREATE TEMP TABLE ' . ($app->refuses_shadows ? 'scratch' : 'staging') . ' ()') if chance(0.7);
	return;
}

# Plays a scene, and notes how far each log has come, so that a message is compared with those of its own scene.
sub play_scene
{
	my ($scene) = @_;

	$scene->();
	push @scenes, { step => scalar @history,
		map { $_->{name} => { position => last_position($_), right => right_copy($_), events => [] } } @sides };
	return;
}

sub play_application
{
	my @choices = ((\&one_statement) x 14, (\&transaction) x 6, \&migration, \&migrate_secrets,
		$app->{has_copy} ? (\&capture, \&backfill) : ());

	set_up();
	define($app->business_capture(1)) if chance(0.3);
	return if $app->{has_copy} && !capture() && !capture();
	define($app->business_capture($_)) foreach 2 .. ($app->{has_copy} ? one_of(1, 2, 3) : one_of(3, 4, 5));
	define($app->other_capture) if chance(0.2);
	define($app->transition) if chance(0.2);
	play_scene(one_of(@choices)) foreach 1 .. 25;
	play_scene(\&write_beside_a_shadow) if chance(0.3);
	foreach (1 .. 4)
	{
		play_scene(\&two_writers) if !%has_diverged;
	}
	return;
}

# Each scene has its own orders, so the history goes on after the sides have diverged.
sub play_orders
{
	step('owner', $_) or die "the schema is refused\n" foreach 'SET ROLE owner', $app->schema;
	step($_, 'SET ROLE writer') foreach qw(a b);
	play_scene(\&ship_orders) foreach 1 .. 15;
	return;
}

# Adds a topic for the messages of each scene and aggregate. Their ids and times must be those of their events.
sub note_messages
{
	my ($side) = @_;
	my %events = map { /^([^|]*)/ => [ split(/\|/) ] } split(/\n/, ask($side, <<'SQL'));
SELECT event_id, position, to_char(occurred_at AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"') FROM outbox.events
SQL

	foreach my $message (%events ? $side->{nats}->dump('OUTBOX') : ())
	{
		my ($id, $position, $time) = @{ $events{ $message->{msg_id} } // die "a message is of no event\n" };
		my $scene = first { $position <= $_->{ $side->{name} }{position} } @scenes or next;
		my $aggregate = join('/', map { attribute($message, $_) // '' } qw(aggregatetype subject));

		push @{ $scene->{ $side->{name} }{events} }, { position => $position, type => attribute($message, 'type'),
			aggregate_id => attribute($message, 'subject'), payload => $message->{payload} };
		next if $has_diverged{ $scene->{step} };
		local $side->{names} = { $id => '<its id>', $time => '<its time>' };
		push @{ $side->{view}{ sprintf('step %03d: messages of %s', $scene->{step}, $aggregate) } },
		  message_item($side, $message, $position);
		$count{messages}++;
	}
	return;
}

sub note_state
{
	my ($side) = @_;
	my $captures = columns_of('postgres', 'outbox.captures', 'id');
	my $backfills = columns_of('postgres', 'outbox.backfills', qw(id pid rate time_left));

	$side->{view} = { %{ $side->{view} }, verdicts($side, 'postgres'),
		table => [ %has_diverged ? () : rows_of($side, 'postgres', 'SELECT t::text FROM app.t') ],
		captures => [ rows_of($side, 'postgres', "SELECT $captures FROM outbox.captures") ],
		backfills => [ rows_of($side, 'postgres', "SELECT $backfills FROM outbox.backfills") ] };
	return;
}

# Lets a consumer on each side apply the messages. Returns in words the first scene after which a row of its copy is
# right only in the release. To judge only the final copy would miss what a later write happens to repair.
sub spoiled_copy
{
	my %consumers = map { $_->{name} => { copy => $_->{first_copy} } } @sides;

	foreach my $scene (@scenes)
	{
		foreach my $name (keys %consumers)
		{
			# A truncation has an aggregate of its own, so only its position says which events it follows.
			my @events = sort { $a->{position} <=> $b->{position} } @{ $scene->{$name}{events} };

			$app->consume($consumers{$name}{copy}, $_) foreach @events;
			$consumers{$name}{right} = $scene->{$name}{right};
		}
		my ($copy, $right) = @{ $consumers{checkout} }{qw(copy right)};

		$count{ wrong_keys($consumers{release}) ? 'wrong copies' : 'right copies' }++ if %$right;
		my @keys = spoiled_keys(@consumers{qw(release checkout)}) or next;

		return join("\n  ", "step $scene->{step}: the consumer's copy is right only in the release",
			map { "key $_ has " . ($copy->{$_} // 'nothing') . ' instead of ' . ($right->{$_} // 'nothing') } @keys);
	}
	return;
}

sub clean_up
{
	my ($side) = @_;

	ask($side, 'DROP SCHEMA IF EXISTS app, private CASCADE');
	ask($side, 'SELECT outbox.reset()');
	$side->{nats}->api('STREAM.PURGE.OUTBOX', '') if $side->{nats}->info('OUTBOX');
	return;
}

sub compare_history
{
	my ($kind, $seed) = @_;

	srand($seed);
	$app = $kind eq 'orders' ? OutboxTwinOrders->new($seed) : OutboxTwinApplication->draw($version, $kind);
	@history = @scenes = %has_diverged = ();
	@$_{qw(view first_copy)} = ({}, {}) foreach @sides;
	my $is_whole = eval { $kind eq 'orders' ? play_orders() : play_application(); 1 };

	die $@ if !$is_whole && $@ ne "parted\n";
	foreach my $side (@sides)
	{
		$side->{sessions} = {};
		ask($side, q{ROLLBACK PREPARED 'p'}) if ask($side, 'SELECT count(*) FROM pg_prepared_xacts');
		wait_published($side->{node}, 'postgres') or die "the $side->{name} does not publish";
		note_messages($side);
		note_state($side) if $is_whole;
	}
	my $script = join("\n", "${ROLES}SET search_path = app; -- in each session", @history);
	my $facts = { app => $app, history => $script };
	my @differences = (spoiled_copy(), differences('captures', $release->{view}, $checkout->{view}, $facts));

	is_alike("seed $seed of kind $kind", \@differences, $script);
	$count{ $is_whole ? 'whole' : 'parted' }++;
	clean_up($_) foreach @sides;
	return;
}

compare_history('any', $_) foreach seeds(usual_or_full(12, 40));
compare_history('filtered', $_) foreach seeds(3);
compare_history('renumbered', $_) foreach seeds(3);
compare_history('orders', $_) foreach seeds(usual_or_full(2, 4));
note(join(', ', map { "$_: $count{$_}" } sort keys %count));
cmp_ok($count{taken}, '>', $count{refused} // 0, 'most steps succeed');
cmp_ok($count{messages}, '>', 0, 'messages were compared');
cmp_ok($count{'races with a wait'}, '>', 0, 'writers have waited for each other');
cmp_ok($count{'right copies'}, '>', $count{'wrong copies'} // 0, 'most copies are right in the release');

end_sides();
done_testing();
