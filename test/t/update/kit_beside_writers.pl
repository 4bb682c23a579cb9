# The update of a kit fails none of the application's transactions. CROWD_SEED chooses other orders of their statements.
#
# Runs for each release since 1.2.0.

use strict;
use warnings;

use OutboxCrowd;
use OutboxRelease;
use OutboxSource;
use Test::More;

plan skip_all => 'no build of the releases: that needs the history' unless $ENV{OUTBOX_RELEASES};
srand($ENV{CROWD_SEED} // 1);

my $release = release_to_update();
my $source = new_source('source', kit => 0, extra => "max_connections = 40\nlog_statement = none");
my $run_kit = '\\i ' . kit_file();
my ($enqueue) = @ENQUEUES;
my ($insert) = grep { /outbox\.events/ } @ENQUEUES;

# The update from this release alters outbox.events once, and needs a lock for that.
my $alters_view = $release eq '1.5.0';

# That from these releases must wait once for all who use the events, because they draw numbers in another way.
my $waits_for_writers = !is_since($release, '2.1.0');
my $refusal = qr/ERROR: +could not update the kit, because its events are in use\n/;

sub owner { return source_sql($source, 'owner', $_[0]) }
sub messages_of_kit { return without_capture(($source->psql('shop', $run_kit, on_error_die => 1))[2]) }

# The update names each capture, as captures_get_safer.pl shows.
sub without_capture
{
	my ($messages) = @_;

	return $messages =~ s/^.*WARNING: .* of table public.orders now .*\nHINT: .*\n?(?:LOCATION: .*\n)?//mr;
}

# Whether the kit gets its lock or warns depends on the machine's speed.
sub without_warning
{
	my $errors = without_capture($_[0]);

	return $alters_view ? $errors =~ s/\Athe command: .*WARNING: .*\n(?:[A-Z]+: .*\n)*//r : $errors;
}

# These checks roll the update back.
sub check_beside_users_of_view
{
	my @deadlocking = ([], ['SELECT count(*) FROM outbox.adoptions'], first => [ $insert, @READS ]);
	my @transactions = map { ([ $_, $enqueue ], [ $enqueue, $_ ]) } $insert, @READS;

	is(without_warning(beside_crowd($source, 'shop', $run_kit, \@READS, \@ENQUEUES)),
		'', '... and beside those who use outbox.events');
	like(without_warning(beside_crowd($source, 'shop', $run_kit, @deadlocking)),
		$waits_for_writers ? qr/\Athe command: (?:(?!^after ).)*$refusal(?:(?!^after ).)*\z/ms : qr/\A\z/,
		'... who may then wait for the kit, which gives way');
	is(without_warning(beside_traffic($source, 'shop', $run_kit, \@transactions)), '', '... or never rest');
	return;
}

sub check_writers_are_awaited
{
	my $writer = $source->background_psql('shop');

	$writer->query_safe("BEGIN; $enqueue");
	like(($source->psql('shop', $run_kit))[2], $refusal, 'the update fails while a writer of the release is at work');
	is(owner('SELECT kit FROM outbox.source_version'), $release, '... and changes nothing');
	$writer->query_safe('COMMIT');
	$writer->quit;
	return;
}

sub check_view_is_altered_later
{
	my $has_barrier = q{SELECT reloptions IS NOT NULL FROM pg_class WHERE oid = 'outbox.events'::regclass};

	owner(q{BEGIN; CREATE VIEW on_events AS TABLE outbox.events; PREPARE TRANSACTION 'open'});
	like(messages_of_kit(), qr/WARNING: .*outbox\.events/, 'it warns if a transaction keeps the view in use');
	is(owner("$has_barrier; SELECT kit <> '$release' FROM outbox.source_version"), "t\nt", '... and updates all else');
	owner(q{ROLLBACK PREPARED 'open'});
	is(messages_of_kit() . owner($has_barrier), 'f', 'the next run alters the view');
	return;
}

owner(release_kit($release));
is(beside_crowd($source, 'shop', $run_kit, [], [ grep { $_ ne $insert } @ENQUEUES ]), '', "the kit of $release");

if (is_since($release, '1.4.0'))
{
	owner(q{CREATE TABLE orders (id integer PRIMARY KEY, note text);
		INSERT INTO orders SELECT generate_series(1, 100); SELECT outbox.capture('orders', 'order')});
	is(without_capture(beside_crowd($source, 'shop', $run_kit, [], ['UPDATE orders SET note = random() WHERE id = #'])),
		'', '... also with a capture');
}

if (is_since($release, '1.5.0'))
{
	check_beside_users_of_view();
	check_writers_are_awaited() if $waits_for_writers;
	check_view_is_altered_later() if $alters_view;
	messages_of_kit();
	owner("BEGIN; $insert; PREPARE TRANSACTION 'open'");
	is(messages_of_kit(), '', 'a run that need not alter the view takes no notice of its users');
	owner(q{COMMIT PREPARED 'open'});
}

# The release's functions use tables that the new kit does not have.
if (is_since($release, '1.6.0') && !is_since($release, '2.0.0'))
{
	my $leftovers = q{SELECT count(*) FROM pg_class WHERE relkind = 'r' AND relname ~ '^source_.*_sidecar$'};

	owner('DROP TABLE orders CASCADE; DROP SCHEMA outbox CASCADE');
	owner(release_kit($release));
	owner(q{BEGIN; TABLE outbox.source_older_sidecar; PREPARE TRANSACTION 'open'});
	is(messages_of_kit(), '', 'the update does not wait for a transaction that has used a retired table');
	owner(q{COMMIT PREPARED 'open'});
	is(messages_of_kit() . owner($leftovers), '0', 'the next run drops such tables');
}

my $fill_factors = q{SELECT string_agg(reloptions[1], ' ' ORDER BY relname) FROM pg_class
	WHERE relname IN ('queued_message_age', 'queued_message_event')};

is(messages_of_kit() . owner($fill_factors), 'fillfactor=45 fillfactor=45', "the update leaves room in a queue's indexes");
owner('ALTER INDEX outbox.queued_message_event SET (fillfactor = 70)');
is(messages_of_kit() . owner($fill_factors), 'fillfactor=45 fillfactor=70', 'a later run does not alter them again');

done_testing();
