# OutboxChaosRemedies.pm
#
# The operator of a chaos run, who reads outbox.health() and runs the remedies as they are
# printed, with the rights of outbox.grant_operator().

package OutboxChaosRemedies;

use strict;
use warnings;

use parent 'OutboxChaosFaults';

use JSON::PP qw(decode_json);
use List::Util qw(any);
use OutboxTest;

# A remedy is a statement, or a sentence with a statement or a call. Of several calls, the first is the advice.
sub statement_of
{
	my ($remedy) = @_;

	return $remedy if $remedy =~ /^SELECT /;
	return $1 if $remedy =~ /\b(SELECT (?:\* FROM )?outbox\.\w+\(.*?;)/;
	return "SELECT $1;" if $remedy =~ /\b(outbox\.\w+\(\))/;
	die "this remedy has nothing to run: $remedy\n";
}

# A statement that meets an election or a deadlock raises an error, and is run again.
sub as_operator
{
	my ($self, $statement) = @_;
	my ($code, $out, $err);

	wait_until(90, sub {
		($code, $out, $err) = psql_if_up($self->{node}, 'postgres', $statement, extra_params => [qw(-U operator)], timeout => slack(120));
		return $code == 0 || $err =~ /permission denied|syntax error/;
	});
	die "the operator's statement fails: $statement: $err\n" if $code != 0;
	return $out;
}

# The rows of health() whose reason matches and, if streams are given, whose detail names one of them.
sub findings
{
	my ($self, $reason, @streams) = @_;
	my @rows = grep { ($_->{reason} // '') =~ /^(?:$reason)$/ } @{ decode_json($self->as_operator('SELECT json_agg(h) FROM outbox.health() h;')) };

	return grep { my $detail = $_->{detail}; !@streams || any { $detail =~ /\b$_\b/ } @streams } @rows;
}

# Runs the remedies of these findings, and returns how many there were.
sub follow
{
	my ($self, @which) = @_;
	my @findings = $self->findings(@which);

	foreach my $statement (map { statement_of($_->{remedy}) } @findings)
	{
		my $answer = $self->as_operator($statement);

		$self->describe('remedy: ' . ($statement =~ s/ -- .*//r) . " $answer");
	}
	return scalar @findings;
}

# The remedy alone must end the reason.
sub cure
{
	my ($self, $reason) = @_;

	wait_until(60, sub { $self->follow($reason) }) or die "health() does not say $reason\n";
	wait_until(60, sub { !$self->findings($reason) }) or die "the remedy does not end $reason\n";
	return;
}

# What a calm leaves to the operator. Any other reason must end by itself.
sub apply_remedies
{
	my ($self, $sample) = @_;
	my %says = map { $_ => 1 } @{ $sample->{reasons} // [] };
	my @wiped = keys %{ $self->{wiped} };

	$self->follow('dead_letters') if $says{dead_letters};
	eval { $self->retry_parked } if $says{messages_parked};
	# Otherwise the relay takes 20 seconds to see that a stream has room again.
	eval { $self->sql('SELECT pg_reload_conf()') } if $says{storage_nearly_full};
	$self->follow('messages_missed|messages_in_doubt', @wiped) if @wiped && ($says{messages_missed} || $says{messages_in_doubt});
	$self->repair_alarmed_streams if $says{stream_lost_events};
	$self->make_way_in_archive($sample->{details}) if $says{archive_failing};
	return;
}

# Each wipe of a stream may raise one alarm. That can come late: when a route next leads there. Returns the streams.
sub repair_alarmed_streams
{
	my ($self) = @_;
	my @streams = grep { delete $self->{unnoticed}{$_} } split(/\n/, $self->as_operator('SELECT stream FROM outbox.stream_losses;'));

	foreach my $stream (@streams)
	{
		$self->follow('stream_lost_events', $stream) or die "health() has no remedy for the loss of $stream\n";
		# What retention has removed, no repair brings back. Then the next remedy accepts that.
		$self->follow('stream_lost_events', $stream) if $self->{deployment}{retention};
	}
	return @streams;
}

# A range that has changed after a restart doesn't replace its file from before it. The remedy is to delete that file, once.
sub make_way_in_archive
{
	my ($self, $details) = @_;
	my $archive = $self->{archive};
	my ($since, $name) = $details =~ /failing since ([^"]+?) \(attempts[^"]+"\Q$archive\E\/([\w-]+)\.jsonl\.gz" exists with other content/ or return;

	return if $self->{deleted}{"$since $name"}++;
	unlink(map { "$archive/$name.$_" } qw(jsonl.gz manifest.json));
	$self->describe("$name is deleted from the archive");
	$self->follow('archive_failing');
	return;
}

1;
