# OutboxAudit.pm
#
# Judges the events of an OutboxApplication by a plain trigger that records each change of its table.
# An event without the header outbox-correction is a change that happened and met its capture's filters, and each such
# change has one event. An event with the header belongs to a whole copy, and shows its row as it then was.
#
# Only the integer columns are compared, because the application updates no others that events carry.

package OutboxAudit;

use strict;
use warnings;

use List::Util qw(all any);

my @STORED = qw(id zone basket n maker editor parent code tag moves);
my @COLUMNS = (@STORED, qw(twice number));
my @OPERATIONS = qw(insert update delete);
my @ARGUMENTS = (qw(captured aggregate_type aggregate_id), (map { "${_}_event" } @OPERATIONS),
	qw(changed columns projection old_values unchanged_updates version_column on_key_change condition));

# $query runs SQL as a superuser, and returns its output.
sub new
{
	my ($class, $app, $query) = @_;
	my $self = bless { app => $app, query => $query, serial => 0, position => 0 }, $class;

	$query->(_trigger());
	return $self;
}

sub _image
{
	my ($row) = @_;

	return 'ROW(' . join(', ', (map { "$row.$_" } @STORED), "$row.n * 2", "$row.id + 1000") . ')::witness.image';
}

# Its name lets the trigger fire just before those of the captures, so it sees the table as they do.
sub _trigger
{
	my ($old, $new, $stored) = map { _image($_) } qw(OLD NEW t);
	my $columns = join(', ', map { "$_ int" } @COLUMNS);

	return <<"SQL";
CREATE SCHEMA witness; CREATE TYPE witness.image AS ($columns);
CREATE TABLE witness.changes (serial serial, old witness.image, new witness.image, is_same boolean,
                              last_position bigint, state witness.image[]);
CREATE FUNCTION witness.record() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS \$\$
BEGIN
    INSERT INTO witness.changes VALUES (DEFAULT, $old, $new, TG_OP = 'UPDATE' AND OLD *= NEW,
        (SELECT coalesce(max(position), 0) FROM outbox.events), ARRAY(SELECT $stored FROM app.t));
    RETURN NULL;
END \$\$;
CREATE TRIGGER outbox_audit AFTER INSERT OR UPDATE OR DELETE ON app.t FOR EACH ROW EXECUTE FUNCTION witness.record()
SQL
}

# ------------------------------------------------------------------- reading

sub _select
{
	my ($self, $query) = @_;

	return map { [ split(/\|/, $_, -1) ] } split(/\n/, $self->{query}->($query));
}

# Returns the row of a witness.image, or undef if it has only nulls.
sub _row_of_image
{
	my ($text) = @_;
	my %row;

	@row{@COLUMNS} = map { $_ eq '' ? 'null' : $_ } split(/,/, $text =~ tr/()//dr, -1);
	return $row{tag} eq 'null' ? undef : \%row;
}

sub _row_of_json
{
	my ($text) = @_;
	my %row = $text =~ /"(\w+)": (-?\d+|null)/g;

	return %row ? { map { $_ => $row{$_} } grep { exists $row{$_} } @COLUMNS } : undef;
}

sub _capture
{
	my ($self, $values) = @_;
	my %in_full_row = map { $_ => 1 } @{ $self->{app}{all_columns} };
	my %capture;

	@capture{@ARGUMENTS} = @$values;
	$capture{$_} = [ $capture{$_} =~ /\w+/g ] foreach qw(aggregate_id changed columns);
	$capture{$_} = $capture{$_} eq 't' foreach qw(old_values unchanged_updates);
	$capture{columns} = [ grep { $in_full_row{$_} } @COLUMNS ] if !@{ $capture{columns} };
	$capture{columns} = [qw(id n tag)] if $capture{projection};
	$capture{shape} = join(' ', $capture{aggregate_type}, @{ $capture{aggregate_id} }, sort @{ $capture{columns} });
	return \%capture;
}

# Call it when the captures have changed, and judge() before they change.
sub read_captures
{
	my ($self) = @_;
	my @rows = $self->_select('SELECT ' . join(', ', @ARGUMENTS) . ' FROM outbox.captures');

	$self->{captures} = [ map { $self->_capture($_) } @rows ];
	$_->{is_copy} = $self->_is_whole_copy($_) foreach @{ $self->{captures} };
	return;
}

# Triggers see a move to another partition as a delete and an insert, which the columns "tag" and "moves" join again.
sub _new_changes
{
	my ($self) = @_;
	my $conditions = join('', map { ', ' . ($_->{condition} || 'true') } @{ $self->{captures} });
	my @changes = map { +{
		old => _row_of_image($_->[1]), new => _row_of_image($_->[2]), is_same => $_->[3] eq 't',
		serial => $_->[0], meets => [ map { $_ eq 't' } @$_[ 4 .. $#$_ ] ] } } $self->_select(<<"SQL");
WITH fresh AS (SELECT serial, old, new, is_same FROM witness.changes WHERE serial > $self->{serial})
SELECT greatest(c.serial, arrival.serial), c.old, coalesce(arrival.new, c.new), c.is_same $conditions
FROM fresh c
LEFT JOIN fresh arrival ON c.new IS NULL AND arrival.old IS NULL
                       AND (arrival.new).tag = (c.old).tag AND (arrival.new).moves = (c.old).moves + 1,
LATERAL (SELECT (c.old).*) old, LATERAL (SELECT (coalesce(arrival.new, c.new)).*) new
WHERE NOT (c.old IS NULL AND (c.new).moves > 0) ORDER BY 1
SQL

	$self->{serial} = $changes[-1]{serial} if @changes;
	return @changes;
}

# Snapshots and truncations are no changes of a row, and the first oracle judges them.
sub _new_events
{
	my ($self) = @_;
	my @events = map { +{
		position => $_->[0], aggregate_type => $_->[1], aggregate_id => $_->[2], type => $_->[3],
		is_correction => $_->[4] eq 'true', old => _row_of_json($_->[5]), new => _row_of_json($_->[6]) } }
	  $self->_select(<<"SQL");
SELECT position, aggregate_type, aggregate_id, event_type, headers ->> 'outbox-correction',
       payload -> 'old', coalesce(payload -> 'new', payload)
FROM outbox.events WHERE position > $self->{position} ORDER BY position
SQL

	$self->{position} = $events[-1]{position} if @events;
	return grep { $_->{is_correction} || $_->{aggregate_id} ne '*' && $_->{type} ne 't.snapshot' } @events;
}

# Returns the rows that the table had when this event was made.
sub _rows_at
{
	my ($self, $event) = @_;

	return map { _row_of_image($_->[0]) } $self->_select(<<"SQL");
SELECT unnest(state)
FROM (SELECT state FROM witness.changes WHERE last_position < $event->{position} ORDER BY serial DESC LIMIT 1) c
SQL
}

# --------------------------------------------------- what a change announces

sub _operations { my ($capture) = @_; return scalar grep { $capture->{"${_}_event"} } @OPERATIONS }
sub _id { my ($capture, $row) = @_; return join(':', @$row{ @{ $capture->{aggregate_id} } }) }
sub _text { my ($row) = @_; return $row ? '(' . join(' ', map { "$_=$row->{$_}" } sort keys %$row) . ')' : () }
sub _payload { my ($capture, $row) = @_; return $row && { %$row{ @{ $capture->{columns} } } } }

# The name of a partition has the digits of its zones.
sub _covers { my ($capture, $row) = @_; return $row && $capture->{captured} =~ /t$|$row->{zone}/ }

sub _describe
{
	my ($event) = @_;

	return join(' ', @$event{qw(aggregate_type aggregate_id type)},
		(map { "old$_" } _text($event->{old})), _text($event->{new}));
}

# Describes the event of an operation, if the capture makes one. The application's alarms are for every fourth n.
sub _event
{
	my ($capture, $operation, $old, $new) = @_;
	my ($type, $row) = ($capture->{"${operation}_event"}, $new // $old);

	return if !$type || $capture->{projection} && $row->{n} % 4 != 0;
	($old, $new) = (undef, $row) if !$capture->{old_values};
	return _describe({ aggregate_type => $capture->{aggregate_type}, aggregate_id => _id($capture, $row),
		type => $type, old => _payload($capture, $old), new => _payload($capture, $new) });
}

sub _splits { my ($capture) = @_; return _operations($capture) == 3 && $capture->{on_key_change} eq 'split' }

sub _wants_update
{
	my ($capture, $change) = @_;
	my $differs = sub { any { $change->{old}{$_} ne $change->{new}{$_} } @_ };

	return $differs->(@{ $capture->{changed} }) if @{ $capture->{changed} };
	return 1 if $capture->{unchanged_updates};
	return !$change->{is_same} if $capture->{projection};
	return $differs->(@{ $capture->{columns} }, @{ $capture->{aggregate_id} }, $capture->{version_column} || ());
}

sub _delete_and_insert
{
	my ($capture, $old, $new) = @_;

	return ($old ? _event($capture, 'delete', $old, undef) : (), $new ? _event($capture, 'insert', undef, $new) : ());
}

# If a moving row could have been refused or have left the capture's table, only a unique key shows that the row that
# arrives is the same. A move that changes this key is therefore a delete and an insert, unless both would be lost.
sub _move_is_in_doubt
{
	my ($self, $capture, $old, $new) = @_;

	return $self->{app}{partitioned} && $old->{zone} != $new->{zone} && $old->{code} != $new->{code}
	  && ($self->{app}{can_refuse_moves} || $capture->{captured} !~ /t$/)
	  && ($capture->{insert_event} || $capture->{delete_event});
}

sub _events_of
{
	my ($self, $capture, $change) = @_;
	my ($old, $new) = map { _covers($capture, $_) ? $_ : undef } @$change{qw(old new)};

	return _delete_and_insert($capture, $old, $new) if !$old || !$new || $self->_move_is_in_doubt($capture, $old, $new);
	return if !_wants_update($capture, $change);
	return _delete_and_insert($capture, $old, $new) if _splits($capture) && _id($capture, $old) ne _id($capture, $new);
	return _event($capture, 'update', $old, $new);
}

# Only a copy's projection reads the table, and the first oracle judges its events.
sub _reads_table { my ($capture) = @_; return $capture->{projection} =~ /\.(projection|sum)$/ }

sub _judge_changes
{
	my ($self, @events) = @_;
	my @captures = @{ $self->{captures} };
	my $has_projected_copy = any { _reads_table($_) } @captures;
	my %surplus;

	$surplus{ _describe($_) }++ foreach grep { !$has_projected_copy || $_->{type} !~ /^t\./ } @events;
	foreach my $i (grep { !_reads_table($captures[$_]) } 0 .. $#captures)
	{
		my @changes = grep { $_->{meets}[$i] } @{ $self->{changes} };

		$surplus{$_}-- foreach map { $self->_events_of($captures[$i], $_) } @changes;
	}
	return map { $surplus{$_} > 0 ? "an event has no change of its own: $_" : "a change lacks its event: $_" }
	  grep { $surplus{$_} } sort keys %surplus;
}

# --------------------------------------------------------------- corrections

sub _is_plain { my ($capture) = @_; return !$capture->{condition} && !$capture->{projection} }

sub _is_part
{
	my ($capture) = @_;

	return _is_plain($capture) && _operations($capture) < 3 && !@{ $capture->{changed} };
}

sub _is_whole_copy
{
	my ($self, $capture) = @_;
	my @parts = grep { _is_part($_) && $_->{captured} eq $capture->{captured} && $_->{shape} eq $capture->{shape} }
	  @{ $self->{captures} };

	return _is_plain($capture) if _operations($capture) == 3;
	return _is_part($capture) && all { my $type = "${_}_event"; any { $_->{$type} } @parts } @OPERATIONS;
}

# Whether the capture has had to report a move of this row as a delete.
sub _has_deleted_by_move
{
	my ($self, $capture, $tag) = @_;
	my @updates = grep { $_->{new} && _covers($capture, $_->{old}) && $_->{old}{tag} == $tag } @{ $self->{changes} };

	return any { !_covers($capture, $_->{new}) || $self->_move_is_in_doubt($capture, @$_{qw(old new)}) } @updates;
}

# Whether the copy has lost the row that had this version. $present is that row now, if the table still has it.
sub _is_gone
{
	my ($self, $capture, $version, $present) = @_;
	my @like = grep { $_->{is_copy} && $_->{shape} eq $capture->{shape} } @{ $self->{captures} };

	return 1 if !any { _covers($_, $present) } @like;
	# Consumers have been told that the row has left this capture's partition, or has lost its former unique key.
	return 1 if (!_covers($capture, $present) || $present->{code} != $version->{code})
	  && $self->_has_deleted_by_move($capture, $version->{tag});
	return 0 if _id($capture, $present) eq _id($capture, $version);
	return _splits($capture) || !_covers($capture, $present);
}

# Whether this operation of a copy explains a correction, given the rows of the table.
sub _explains
{
	my ($self, $capture, $operation, $event, $rows) = @_;
	my %present = map { $_->{tag} => $_ } @$rows;
	my $is_shown = sub {
		my ($row) = @_;
		my @sides = ($operation eq 'insert' ? undef : $row, $operation eq 'delete' ? undef : $row);

		return _covers($capture, $row) && any { $_ eq _describe($event) } _event($capture, $operation, @sides);
	};

	return any { $is_shown->($_) } @$rows if $operation ne 'delete';
	return any { $is_shown->($_) && $self->_is_gone($capture, $_, $present{ $_->{tag} }) }
	  map { @$_{qw(old new)} } @{ $self->{changes} };
}

sub _judge_correction
{
	my ($self, $event) = @_;
	my @rows = $self->_rows_at($event);
	my @copies = grep { $_->{is_copy} && $_->{aggregate_type} eq $event->{aggregate_type} } @{ $self->{captures} };
	my $problem = 'a correction belongs to no whole copy';

	foreach my $capture (@copies)
	{
		foreach my $operation (grep { $capture->{"${_}_event"} eq $event->{type} } @OPERATIONS)
		{
			return if $self->_explains($capture, $operation, $event, \@rows);
			$problem = $operation eq 'delete' ? 'a correction deletes a row that lives' : 'a correction shows no row';
		}
	}
	return "$problem: " . _describe($event);
}

# Judges what has happened since the last call, and dies of what is wrong. No transaction may be writing.
# Returns the numbers of changes and of corrections.
sub judge
{
	my ($self) = @_;
	my @changes = $self->_new_changes;
	my @events = $self->_new_events;
	my @corrections = grep { $_->{is_correction} } @events;

	$self->{changes} = \@changes;
	my @problems = ($self->_judge_changes(grep { !$_->{is_correction} } @events),
		map { $self->_judge_correction($_) } @corrections);

	die join("\n", @problems, 'the events:',
		map { '  ' . _describe($_) . ($_->{is_correction} ? ', a correction' : '') } @events) . "\n" if @problems;
	return (scalar @changes, scalar @corrections);
}

1;
