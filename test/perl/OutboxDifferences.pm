# OutboxDifferences.pm
#
# The ways in which this tree is meant to differ from the last release. The twin fails for any other, and for an entry
# that no history meets.
# A release empties the list. No entry can accept a consumer's copy that was right in the release and is wrong now.
#
#   changelog   words that CHANGELOG.md has for the change, above the last release
#   part        the file of t/twin/ that meets it
#   topic       a pattern for the topics in which it shows
#   apply       gets a topic's items in the release and in the checkout, and the facts of the history. It takes this one
#               difference out of their texts, and returns the items that the other side may lack. Keep it so narrow
#               that it leaves any other difference in sight.

package OutboxDifferences;

use strict;
use warnings;

use File::Basename qw(dirname);
use PostgreSQL::Test::Utils qw(slurp_file);

# ------------------------------------------------------------- fixed histories

# The entry for a fixed history. It accepts only this pair of answers.
sub _answers
{
	my ($part, $history, $before, $now, $changelog) = @_;
	my $apply = sub {
		my ($old, $new) = @_;

		return $old->[0]{text} eq $before && $new->[0]{text} eq $now ? (@$old, @$new) : ();
	};

	return { changelog => $changelog, part => $part, topic => qr/^\Q$history\E$/, apply => $apply };
}

sub _default { my @entry = @_; return _answers('defaults', @entry) }
sub _incident { my @entry = @_; return _answers('incidents', @entry) }
sub _takeover { my @entry = @_; return _answers('takeovers', @entry) }

# -------------------------------------------------------------------- captures

# Some histories ask for a warning, so only those captures count that now have the default.
sub _fails_on_drift
{
	my ($old, $new) = @_;
	my %is_new = map { $_->{text} => 1 } @$new;

	foreach my $capture (@$old)
	{
		my $stricter = $capture->{text} =~ s/"on_drift":\K"warning"/"error"/r;

		$capture->{text} = $stricter if $is_new{$stricter};
	}
	return;
}

sub _lacks_notice_of_lastval
{
	my ($old) = @_;

	return grep { $_->{text} =~ /^NOTICE \| 00000 \| lastval\(\) cannot be used/ } @$old;
}

# ---------------------------------------------------- subscriptions and queues

sub _names_aggregates
{
	my (undef, $new) = @_;

	foreach my $finding (@$new)
	{
		$finding->{text} =~ s/has parked messages: \d+\K(?:; [^;"]+ waits for event <[^>]+>)+//;
		$finding->{text} =~ s/ \(event <[^>]+>\K of aggregate [^)]+//;
		$finding->{text} =~ s/A message that was parked under the policy skip/Under the policy skip, a retried message/;
	}
	return;
}

# The release also warns when subscribe() is repeated. Both warn when alter_subscription() names the policy.
sub _warns_once_of_park
{
	my ($old) = @_;
	my @starts = grep { $old->[$_]{text} =~ /^WARNING: +poison_policy "park" of \S+ holds back no message/ } 0 .. $#$old;

	shift @starts;
	return map { @$old[ $_ .. $_ + 2 ] } @starts;
}

# --------------------------------------------------------------------- replays

sub _refuses_late_end
{
	my ($old, $new, $case) = @_;
	my $refusal = qr/^not done$|^2: outbox-replay: the archive ends before|^batch .* nothing was sent$/;
	my @others = grep { $_->{text} !~ $refusal } @$new;

	return $case->{ends_after_archive} && !@others ? (@$old, @$new) : ();
}

# The remedy of queue_not_filled named a view that only the sidecar has.
sub _points_to_the_log
{
	my ($old) = @_;
	my $before = 'look into its outbox.subscriptions for an error, or for a subscription of its own that has';
	my $now = 'look into its log for an error, and check that it has no subscription of its own with';

	$_->{text} =~ s/\Q$before\E/$now/ foreach @$old;
	return;
}

# -------------------------------------------------------------------- the list

my $DRIFT = '`on_drift` defaults to `error`';
my $LASTVAL = '`lastval()` fails after an event';
my $PARK = q{A subscription's `poison_policy` defaults to `park`};
my $NAMES = '`health()` names the aggregates that are parked';
my $ONE_ID = 'cannot give one `event_id` to different events';
my $DROP = 'A captured or adopted table cannot be dropped';
my $PERCENT = 'cannot have `%` in their name';
my $BLOCK = 'A dead letter blocks its aggregate';
my $PROJECTION = 'A captured write fails, and no longer warns';
my $RESTORED_ROWS = 'A restore makes no events';
my $METADATA = 'Invalid metadata fails an adopted';
my $EF_CORE = '`adopt()` refuses `ef-core`';
my $PRESETS = '`adopt()` needs a `condition` with the presets';
my $KIT_DRIFT = 'The kit fails a write that its capture would miss';
my $MOVE = 'The move from the kit to the extension takes its events along';
my $MISSING = 'A replay on a sidecar is refused where it warned of missing events';
my $LATE_END = q{`outbox-replay` refuses an end after the archive's last event};

our @LIST = (
	_default('one id for three events', '3 done', 'error 23505', $ONE_ID),
	_default('lastval', 't done', 'error 55000', $LASTVAL),
	_default('a dropped table', 'done', 'error 2BP01', $DROP),
	_default('a dropped key', 'done', 'error 42703', $DRIFT),
	_default('two tables of one name', 'done', 'error 42710', 'refuses a default aggregate type'),
	_default('the policy of relays', 'skip done', 'block done', $BLOCK),
	_default('the policy of a subscription', 'skip done', 'park done', $PARK),
	_default('a percent sign', 'done', 'error 22023', $PERCENT),
	_default('a percent sign in a route', 'done', 'error 22023', $PERCENT),
	_default('a forgotten filter', 'done', 'error 55000', 'A second `subscribe()` without `subject` is refused'),
	_default('a route that overtakes', 'done', 'error 55000', '`route()` and `unroute()` are refused'),
	_default('a dropped column of a condition', 'done', 'error 2BP01', $DROP),
	_default('a condition on a column that the event lacks', 'done', 'error 22023',
		'refuses a condition on columns that the event does not carry'),
	_default('a projection without room for its locks', 'done', 'error 53200', $PROJECTION),
	_default('new aggregate ids without an index', 'done', 'error 54000', $PROJECTION),
	_default('a dropped adopted table', 'done', 'error 2BP01', $DROP),
	_default('a row of a restore', 'done', 'error 55000', $RESTORED_ROWS),
	_default('an adopted row with an invalid subject', 'done', 'error 22023', $METADATA),
	_default('a uuid key of EF Core', 'done', 'error 55000', $EF_CORE),
	_default('all of Wolverine', 'done', 'error 22023', $PRESETS),
	_default('all of MassTransit', 'done', 'error 22023', $PRESETS),

	_default('the kit: one id for three events', '3 done', 'error 23505', $ONE_ID),
	_default(q{the kit: its owner's lastval}, 'f done', 't done', q{such as the kit's owner, can get the right id}),
	_default('the kit: a dropped table', 'done', 'error 2BP01', $DROP),
	_default('the kit: an adopted row with an invalid subject', 'done', 'error 22023', $METADATA),
	_default('the kit: a uuid key of EF Core', 'done', 'error 55000', $EF_CORE),
	_default('the kit: a row of a restore', 'done', 'error 55000', $RESTORED_ROWS),
	_default('the kit: a renamed key', 'done', 'error 55000', $KIT_DRIFT),
	_default('the kit: a warning on drift', 'done', 'error 0A000', q{It refuses `on_drift => 'warning'`}),
	_default('the kit: an id that can be null', 'done', 'error 0A000', 'allows several rows with NULL'),
	_default('the kit: a move without the step for events', '0 done', '1 done', $MOVE),
	_default('the kit: a move behind a newer event', 'done', 'error 55000', $MOVE),

	_incident('an event behind a dead letter',
		'published: refunded, block: none, flush: t', 'published: nothing, block: critical, flush: f', $BLOCK),
	_incident('a redrive of a skipped dead letter', '1 done', 'error 55000',
		'`redrive()` refuses a skipped dead letter'),
	_incident('an archive that flushes no insert', 'removed', 'kept', 'needs the setting `fsync_after_insert`'),
	_incident('a restored base backup', 'published: tested', 'published: nothing',
		'A server that starts from a base backup is not armed'),
	_incident(q{a queue with the name of another's consumer}, 'left for its client: 0', 'left for its client: 1',
		'waits if another client or database has a NATS consumer of its name'),
	_incident('a queue without its synchronous standby', 'left in NATS: 0', 'left in NATS: 1',
		'acknowledge a message only after the synchronous standby has it'),

	_takeover(q{a replay of a successor's log}, 'done', 'error P0002', $MISSING),
	_takeover(q{outbox-replay of a successor's log}, '2 done', 'exit 2: other sidecars may have published', $MISSING),
	_takeover('outbox-replay as a role that may only read', '2 done', 'exit 2: this role may not check',
		'`outbox-replay --from-database` refuses a role without `grant_reader()`'),
	_takeover('a replay of an earlier repeated event', 'done', 'error 55000',
		'its filter would make a repeated event look newer'),
	_takeover('a replay from a source that was set back', 'done', 'error P0002', $MISSING),
	_takeover('a replay without the source', 'done', 'error P0002', $MISSING),
	_takeover('a table without the column for takeovers', 'removed', 'kept, then removed',
		'A ClickHouse table of sidecars needs the column `takeovers`'),
	_takeover(q{an archive, from another sidecar's turn on}, '3 done', 'exit 2: other sidecars may have published',
		q{refused if it reaches into another sidecar's turn}),
	_takeover('a new sidecar on a restored source', 'alarms: 0', 'alarms: 1',
		'A sidecar with an empty or outdated directory reports `source_rewound`'),
	_takeover('a spare on a restored source', 'alarms: 0', 'alarms: 1', 'So does a spare that takes over'),
	_takeover('an end after the archive', '3 done', 'exit 2: the archive ends before the', $LATE_END),

	{ changelog => $DRIFT, part => 'captures', topic => qr/^captures$/, apply => \&_fails_on_drift },
	{ changelog => $LASTVAL, part => 'captures', topic => qr/: answer to /, apply => \&_lacks_notice_of_lastval },
	{ changelog => $NAMES, part => 'subscriptions', topic => qr/^health$/, apply => \&_names_aggregates },
	{ changelog => $NAMES, part => 'queues', topic => qr/^health$/, apply => \&_names_aggregates },
	{ changelog => 'with a remedy for the source', part => 'queues', topic => qr/^health$/,
		apply => \&_points_to_the_log },
	{ changelog => $PARK, part => 'subscriptions', topic => qr/^answers$/, apply => \&_warns_once_of_park },
	{ changelog => $LATE_END, part => 'replays', topic => qr/^(outcome|answer|messages)$/,
		apply => \&_refuses_late_end });

# --------------------------------------------------------------- the changelog

sub _read { my ($path) = @_; return slurp_file(dirname(__FILE__) . "/../../$path") }

sub last_release { return (split(' ', _read('sql/update/RELEASED')))[0] }

# What the changelog has above the last release, in one line and without the targets of links.
sub unreleased_changes
{
	my $release = last_release();
	my ($changes) = _read('CHANGELOG.md') =~ /\A(.*?)^## \Q$release\E,/ms or die "the changelog lacks $release";

	return $changes =~ s/\[([^]]*)\]\([^)]*\)/$1/gr =~ s/\s+/ /gr;
}

1;
