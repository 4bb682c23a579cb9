# OutboxKitConsumer.pm
#
# Keeps a copy of the table of an OutboxKitApplication, as the manual's consumer does, and compares it with the table.
# It reads the events from the source. If the application has a sidecar, it takes what a subscription gets from NATS.

package OutboxKitConsumer;

use strict;
use warnings;

use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use OutboxWriters;
use PostgreSQL::Test::Utils;

sub _ask { my ($query) = @_; return must('postgres', 'judge', $query) }

sub new
{
	my ($class, $app, $source) = @_;
	my $self = bless { app => $app, copy => {}, position => 0 }, $class;

	# The names of temporary folders take a varying number of draws.
	my $seed = int(rand(2**31));

	$self->_start_sidecar($source) if $app->{has_sidecar};
	srand($seed);
	return $self;
}

sub _start_sidecar
{
	my ($self, $source) = @_;

	$self->{nats} = OutboxNats->start;
	$self->{data} = PostgreSQL::Test::Utils::tempdir_short() . '/data';
	$self->{sidecar} = OutboxSidecar->start('--source', source_conninfo($source, 'sidecar', 'postgres'),
		'--nats', $self->{nats}->url, '--data', $self->{data});
	wait_until(60, sub { sidecar_check($self->{data}) eq "0 ok\n" }) or die $self->{sidecar}->log_text;
	sidecar_sql($self->{data}, <<'SQL') =~ /subscribed/ or die "the sidecar refuses the subscription\n";
CREATE TABLE received (n serial, aggregate_id text, event_type text, payload bytea);
CREATE FUNCTION receive(m outbox.message) RETURNS void LANGUAGE sql
AS 'INSERT INTO public.received VALUES (DEFAULT, m.aggregate_id, m.event_type, m.data)';
SELECT 'subscribed', outbox.subscribe('OUTBOX', 'copy', 'public.receive')
SQL
	return;
}

sub stop
{
	my ($self) = @_;

	return if !$self->{sidecar};
	$self->{sidecar}->finish('TERM');
	$self->{nats}->stop;
	return;
}

# Returns a line for each new event. No writer may have a transaction open.
sub _new_events
{
	my ($self) = @_;
	my $app = $self->{app};
	my $row_key = $app->spell($app->row_key);
	my $query = "SELECT n, event_type, aggregate_id, r -> '$row_key', r"
	  . " FROM %s, CAST(convert_from(payload, 'UTF8') AS jsonb) r WHERE n > $self->{position} ORDER BY n";

	return _ask(sprintf($query, 'outbox.source_event')) if !$self->{sidecar};
	my $events = _ask('SELECT count(*) FROM outbox.source_event');

	wait_until(60, sub { sidecar_sql($self->{data}, 'SELECT count(*) FROM received') eq $events })
	  or die "the consumer does not get exactly $events events: " . sidecar_check($self->{data});
	return sidecar_sql($self->{data}, sprintf($query, 'received'));
}

sub _catch_up
{
	my ($self) = @_;

	$self->{latest} = $self->_new_events;
	die "an event has a secret\n" if $self->{latest} =~ /secret|password/;
	foreach my $event (split(/\n/, $self->{latest}))
	{
		($self->{position}, my ($type, $aggregate, $row_key, $payload)) = split(/\|/, $event, 5);
		if ($aggregate eq '*') { $self->{copy} = {} }
		elsif ($type eq $self->{app}->delete_event) { delete $self->{copy}{"$aggregate|$row_key"} }
		else { $self->{copy}{"$aggregate|$row_key"} = "$aggregate|$payload" }
	}
	return;
}

sub start_anew
{
	my ($self) = @_;

	remark('-- The consumer empties its copy.');
	$self->_catch_up;
	$self->{copy} = {};
	return;
}

sub _stored_rows
{
	my ($self) = @_;
	my $app = $self->{app};
	my %shown = (shape => q{CASE shape WHEN 'point' THEN '{"type": "Point"}' ELSE to_jsonb(shape::text) END});
	my $pairs = join(', ', map { "'" . $app->spell($_) . "', " . ($shown{$_} // $_) } @{ $app->{columns} });
	my @key = map { "to_json($_) #>> '{}'" } split(/,/, $app->{key});

	@key = map { "replace(replace($_, '%', '%25'), ':', '%3A')" } @key if @key > 1;
	my $query = q{SELECT concat_ws(':', } . join(', ', @key) . "), jsonb_build_object($pairs) FROM t";

	return split(/\n/, _ask(q{SET TimeZone = 'UTC'; } . $app->spell($query)));
}

# Dies unless the copy has exactly the table's rows. Returns their number.
sub compare
{
	my ($self) = @_;
	my %surplus;

	$self->_catch_up;
	$surplus{$_}++ foreach values %{ $self->{copy} };
	$surplus{$_}-- foreach $self->_stored_rows;
	my @differences = map { 'only in the ' . ($surplus{$_} > 0 ? 'copy' : 'table') . ": $_" }
	  grep { $surplus{$_} } sort keys %surplus;

	die join("\n", 'the copy differs:', @differences, 'the latest events:', "$self->{latest}\n") if @differences;
	return scalar keys %surplus;
}

1;
