# OutboxLineage.pm
#
# The life of databases that share one archive: steps that copy, restore, rename and upgrade them, and an oracle that
# knows only which steps were taken. A history is a text such as "create a; write a; template a b; check b".
#
# Each write has an event type of its own. For each database, the oracle keeps:
#   line        the types that belong to it: 'log' until it has archived them, then 'archive'. They are 'forgotten'
#               if a recovery took them back; the manual promises those only until the next copy or rename.
#   sequence    the highest ce-sequence of that line
#   refusals    the reasons for which the manual lets its replays be refused

package OutboxLineage;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use File::Basename qw(dirname);
use List::Util qw(any max min);
use OutboxArchive;
use OutboxClickhouse;
use OutboxRelease;
use OutboxReplay;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Storable qw(dclone);
use Test::More;

our @EXPORT = qw(live draw_life);

my $EVENTS = 2;
my @INITDB = qw(--encoding=UTF8 --locale=C --data-checksums);
my $serial = 0;
my ($nats, $clickhouse, $node, $install, $path, $settings, %sources);
my (%databases, %used_names, %dumps, $backup, @problems);

sub sql { my ($name, $query) = @_; return $node->safe_psql($name, $query) }
sub new_node { return OutboxCluster->new('node' . ++$serial, $path ? (install_path => $path) : ()) }
sub types_in { my ($db, $state) = @_; return grep { $db->{line}{$_} eq $state } sort keys %{ $db->{line} } }

# ------------------------------------------------------------------ events

sub write_events
{
	my ($name) = @_;
	my ($db, $type) = ($databases{$name}, "${name}_" . ++$serial);

	sql($name, "SELECT outbox.enqueue('order', '1', '$type', '{}') FROM generate_series(1, $EVENTS)");
	wait_all_published($node, $name) or croak "$type is not published";
	my @sequences = map { $_->{headers}{'ce-sequence'} + 0 } $nats->dump('OUTBOX', "outbox.order.1.$type");

	push @problems, "ce-sequence of $name goes from $db->{sequence} to @sequences"
	  if @sequences != $EVENTS || min(@sequences) <= $db->{sequence};
	$db->{sequence} = max(@sequences);
	$db->{line}{$type} = 'log';
	return;
}

sub archive
{
	my ($name) = @_;
	my $db = $databases{$name};
	my $said;

	wait_until(60, sub { $said = purge_all($node, $name); $said !~ /^kept/m || $said =~ /could not be archived/ });
	push @problems, "retention of $name has stopped: $said" if $said =~ /^kept/m;
	delete $db->{is_renamed} if types_in($db, 'log');
	$db->{line}{$_} = 'archive' foreach types_in($db, 'log');
	return;
}

# ------------------------------------------------------------------ copies

sub take_name
{
	my ($name, $db) = @_;

	$db->{line}{$_} = 'optional' foreach types_in($db, 'forgotten');
	$db->{refusals}{'have had this name|may not belong'} = 1 if $used_names{$name}++;
	$databases{$name} = $db;
	return;
}

sub create
{
	my ($name) = @_;

	sql('postgres', "CREATE DATABASE $name");
	sql($name, 'CREATE EXTENSION outbox');
	return take_name($name, { line => {}, sequence => 0, refusals => {} });
}

sub drop
{
	my ($name) = @_;
	my $second = time();

	sql('postgres', "DROP DATABASE $name");
	delete $databases{$name};
	# ClickHouse has whole seconds, so the name is free from the next one on.
	return wait_until(10, sub { time() > $second });
}

sub template
{
	my ($original, $name) = @_;

	sql('postgres', "CREATE DATABASE $name TEMPLATE $original");
	return take_name($name, dclone($databases{$original}));
}

sub rename_database
{
	my ($old, $name) = @_;

	sql('postgres', "ALTER DATABASE $old RENAME TO $name");
	$databases{$old}{is_renamed} = 1;
	return take_name($name, delete $databases{$old});
}

sub dump_database
{
	my ($name) = @_;
	my $file = PostgreSQL::Test::Utils::tempdir() . '/dump';

	$node->run_log([ 'pg_dump', '-Fc', '--no-sync', '-f', $file, $name ]) or croak 'pg_dump has failed';
	$dumps{$name} = { file => $file, then => dclone($databases{$name}), original => $databases{$name} };
	return;
}

# Returns a database's earlier state, with what it has published since.
sub set_back
{
	my ($then, $now, $state) = @_;
	my $db = dclone($then);

	$db->{line}{$_} //= $then->{is_renamed} ? 'optional' : $state foreach types_in($now, 'archive');
	$db->{line}{$_} //= 'optional' foreach types_in($now, 'log');
	$db->{sequence} = $now->{sequence};
	return $db;
}

sub restore
{
	my ($original, $name) = @_;
	my $dump = $dumps{$original};
	my $db = set_back(@$dump{qw(then original)}, 'archive');

	sql('postgres', "CREATE DATABASE $name");
	$node->run_log([ 'pg_restore', '-d', $name, $dump->{file} ]) or croak 'pg_restore has failed';
	$db->{restored_beside} = [ $original, $serial ] if $databases{$original};
	delete $used_names{$name} if $name eq $original;
	return take_name($name, $db);
}

sub arm_database
{
	my ($name) = @_;
	my $db = $databases{$name};
	my ($original, $restored_at) = @{ delete $db->{restored_beside} // [] };

	# An archive of the original may then reach into the time between the restore and now.
	$db->{refusals}{'may not belong'} = 1
	  if $original && ($serial > $restored_at || types_in($databases{$original}, 'log'));
	return sql($name, 'SELECT outbox.arm()');
}

# ----------------------------------------------------------------- servers

sub back_up
{
	$backup = { name => 'backup' . ++$serial, databases => dclone(\%databases) };
	return $node->backup($backup->{name});
}

sub recover
{
	my ($as_standby) = @_;
	my $old = $node;

	end_node();
	$node = new_node();
	$node->init_from_backup($old, $backup->{name});
	$node->set_standby_mode if $as_standby;
	$node->start;
	$node->promote if $as_standby;
	wait_for_query($node, 'postgres', 'SELECT NOT pg_is_in_recovery()') or croak 'still in recovery';
	foreach my $name (keys %databases)
	{
		my $then = $backup->{databases}{$name};

		$databases{$name} = set_back($then, $databases{$name}, 'forgotten');
		# It has also forgotten that it archived under its new name.
		$databases{$name}{refusals}{'may not belong'} = 1 if $then->{is_renamed};
		sql($name, 'SELECT outbox.arm()') if !$as_standby;
	}
	return;
}

# NEW_BINDIR names a later PostgreSQL. Without one, the databases pretend to be of an earlier one.
sub upgrade
{
	my $old = $node;

	$path = dirname($ENV{NEW_BINDIR}) if $ENV{NEW_BINDIR};
	$node = new_node();
	my ($old_bin, $new_bin) = map { $_->config_data('--bindir') } $old, $node;
	if ($old_bin eq $new_bin)
	{
		$old->append_conf('postgresql.conf', 'outbox.workers = 0');
		$old->restart;
		$old->safe_psql($_, 'UPDATE outbox.identity SET major = major - 1') foreach keys %databases;
	}
	end_node($old);
	$node->init(extra => \@INITDB, allows_streaming => 1);
	$node->append_conf('postgresql.conf', $settings);
	system_or_bail('env', '-C', $node->basedir, "$new_bin/pg_upgrade", '--no-sync', '-b', $old_bin, '-B', $new_bin,
		'-d', $old->data_dir, '-D', $node->data_dir, '-p', $old->port, '-P', $node->port, '-s', $node->host);
	return $node->start;
}

sub end_node
{
	my $ended = shift // $node;

	check_no_crash($ended);
	return $ended->stop;
}

# -------------------------------------------------------------- the oracle

sub judge
{
	my ($name, $source, $found) = @_;
	my $db = $databases{$name};
	my @promised = map { types_in($db, $_) } qw(archive forgotten);

	push @problems, map { "$name lacks $_ in $source" } grep { !$found->{$_} } @promised;
	push @problems, map { "$name has $found->{$_} events of $_ in $source" }
	  grep { $found->{$_} != ($db->{line}{$_} ? $EVENTS : 0) } sort keys %$found;
	return;
}

# Returns the number of events of each type that a replay puts into a stream.
sub replayed
{
	my ($name, $source) = @_;
	my $stream = 'r' . ++$serial;
	my $id = start_replay($node, $name, "$sources{$source}, target_stream => '$stream', target_prefix => '$stream'");
	my %found;

	wait_replay($node, $name, $id, 'done') or croak "the replay of $name is not done";
	my @messages = $nats->dump($stream);
	push @problems, map { "$name, from $source: $_" } check_order($nats, $stream, \@messages);
	$found{ $_->{headers}{'ce-type'} }++ foreach @messages;
	return \%found;
}

sub check
{
	my ($name, $sends) = @_;
	my $db = $databases{$name};

	foreach my $source (sort keys %sources)
	{
		my ($failed, $out, $error) =
		  $node->psql($name, "SELECT of_type, events FROM outbox.replay($sources{$source}) WHERE of_type IS NOT NULL");

		if ($failed && $error !~ /there are no archive files/)
		{
			note("$name is refused $source: $error");
			push @problems, "$name is refused $source: $error" unless any { $error =~ $_ } keys %{ $db->{refusals} };
			next;
		}
		judge($name, $source, { split(/[|\n]/, $out) });
		judge($name, "the stream from $source", replayed($name, $source)) if $sends && $out ne '';
	}
	return;
}

# Whether a replay warns that an earlier release has not recorded when the database was copied.
sub check_warning
{
	my ($name, $expected) = @_;

	foreach my $source (sort keys %sources)
	{
		my $messages = ($node->psql($name, "SELECT FROM outbox.replay($sources{$source})"))[2];
		my $warns = $messages =~ /WARNING.*original/ ? 'yes' : 'no';

		push @problems, "$name is warned for $source: $warns" if $warns ne $expected;
	}
	return;
}

my %STEPS = (
	warned => \&check_warning,
	create => \&create, drop => \&drop, write => \&write_events, archive => \&archive, check => \&check,
	template => \&template, rename => \&rename_database, dump => \&dump_database, restore => \&restore,
	arm => \&arm_database, disarm => sub { sql($_[0], 'SELECT outbox.disarm()') },
	backup => \&back_up, recover => \&recover, promote => sub { recover(1) }, upgrade => \&upgrade,
	update => sub { update_node($node, $install, sort keys %databases) });

sub begin_life
{
	my $directory = archive_directory();
	my $table = 'life' . ++$serial;

	$nats //= OutboxNats->start;
	%databases = %used_names = %dumps = @problems = ();
	%sources = (files => "archive => '$directory'");
	$settings = "shared_preload_libraries = 'outbox'\noutbox.nats_url = '@{[ $nats->url ]}'\noutbox.retention = -1\n"
	  . "outbox.archive_directory = '$directory'\njit = off\nautovacuum = off\nmax_worker_processes = 30\n"
	  . "shared_buffers = 32MB\n";
	if (defined OutboxClickhouse::find())
	{
		$clickhouse //= OutboxClickhouse->start;
		$clickhouse->query($clickhouse->definition =~ s/outbox_events/$table/r);
		my $url = $clickhouse->url(table => $table);
		$sources{ClickHouse} = "clickhouse => '$url'";
		$settings .= "outbox.archive_url = '$url'\n";
	}
	$path = $install ? $install->{path} : $ENV{OLD_BINDIR} ? dirname($ENV{OLD_BINDIR}) : undef;
	$node = new_cluster($table, nats => $nats, create_extension => 0, extra => $settings, initdb => \@INITDB,
		install_path => $path);
	return;
}

# Runs a history on a new server, then archives and replays each database. "install" is from release_install().
sub live
{
	my ($title, $history, %opt) = @_;

	$install = $opt{install};
	begin_life();
	foreach my $step (split(/;/, $history))
	{
		my ($verb, @arguments) = split(' ', $step);

		note($step);
		$STEPS{$verb}->(@arguments);
	}
	archive($_) foreach sort keys %databases;
	check($_, 'sends') foreach sort keys %databases;
	ok(!@problems, $title) or diag(join("\n", @problems, "LIFE_HISTORY='$history'"));
	return end_node();
}

# ----------------------------------------------------------------- drawing

sub pick { my @choices = @_; return $choices[ rand(@choices) ] }
sub work { my ($name) = @_; return map { "$_ $name" } grep { rand() < 0.5 } qw(write archive) }

# Returns the steps of one change, and keeps the names of the living and of the dropped databases up to date.
sub draw_change
{
	my ($kind, $living, $dropped, $unused) = @_;
	my $name = pick(sort keys %$living);

	return ("disarm $name", "arm $name") if $kind eq 'arm';
	return 'upgrade' if $kind eq 'upgrade';
	return ('backup', (map { work($_) } sort keys %$living), $kind) if $kind =~ /promote|recover/;
	return ("dump $name", work($name), "drop $name", "restore $name $name", "arm $name") if $kind eq 'replace';

	my $new = @$dropped && rand() < 0.3 ? shift @$dropped : $unused;
	$living->{$new} = 1;
	return ("template $name $new", work($name), "arm $new") if $kind eq 'template';
	return ("dump $name", work($name), "restore $name $new", rand() < 0.2 ? work($name) : (), "arm $new")
	  if $kind eq 'dump';
	delete $living->{$name};
	return "rename $name $new";
}

# Returns a history in which each kind of change comes once before any comes again. By default, none does.
# pg_upgrade is slow, so it is drawn only if there is a later PostgreSQL.
sub draw_life
{
	my ($seed, $changes) = @_;
	my %living = (d0 => 1);
	my @steps = ('create d0', 'write d0');
	my @all_kinds = (qw(template dump replace rename arm promote recover), $ENV{NEW_BINDIR} ? 'upgrade' : ());
	my (@kinds, @dropped);

	srand($seed);
	foreach my $number (1 .. ($changes // scalar(@all_kinds)))
	{
		@kinds = @all_kinds if !@kinds;
		push @steps, draw_change(splice(@kinds, rand(@kinds), 1), \%living, \@dropped, "d$number");
		push @steps, map { work($_) } sort keys %living;
		push @steps, map { "check $_" } sort keys %living;
		next if keys %living <= 3;
		push @dropped, pick(sort keys %living);
		push @steps, "drop $dropped[-1]";
		delete $living{ $dropped[-1] };
	}
	return join('; ', @steps, map { "write $_" } sort keys %living);
}

1;
