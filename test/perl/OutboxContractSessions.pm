# OutboxContractSessions.pm
#
# The part of the libraries' suite in which nothing of one attempt may reach the next. Its workers have one place.
# A library may undo what a handler leaves in its session, or refuse the statement. Only what stays is judged.

package OutboxContractSessions;

use strict;
use warnings;

use Exporter 'import';
use OutboxContractCases;
use OutboxContractChecks;
use Test::More;

our @EXPORT = qw(check_sessions);

my $CLASS_OF_LOCKS = 4711;

my $PREPARATION = <<'SQL';
DO $$ BEGIN CREATE ROLE visitor ROLE app; EXCEPTION WHEN duplicate_object THEN END $$;
CREATE TABLE IF NOT EXISTS sessions (queue text, name text, pid integer, leftovers text);
GRANT INSERT ON sessions TO app;
CREATE OR REPLACE VIEW leftovers AS
SELECT concat_ws(', ',
	nullif(current_setting('lock_timeout'), '0'),
	nullif(current_setting('app.tenant', true), ''),
	nullif(current_user, session_user),
	to_regclass('pg_temp.scratch'),
	(SELECT name FROM pg_cursors WHERE name = 'kept'),
	(SELECT channel FROM pg_listening_channels() channel WHERE channel = 'gossip')) AS list;
GRANT SELECT ON leftovers TO app;
SQL

sub _litter
{
	my ($worker) = @_;
	my @statements = (
		q{SET lock_timeout = '9min'},
		q{SELECT set_config('app.tenant', 'acme', false)},
		"SELECT pg_advisory_lock($CLASS_OF_LOCKS, abs(hashtext('@{[ $worker->queue ]}')))",
		'CREATE TEMP TABLE scratch ()',
		'DECLARE kept CURSOR WITH HOLD FOR SELECT 1',
		'LISTEN gossip',
		'SET ROLE visitor');

	return (step('mark'), step(try => map { step(sql => $_) } @statements));
}

sub _look
{
	my ($worker, $name) = @_;
	my $queue = $worker->queue;

	return step(sql => "INSERT INTO sessions SELECT '$queue', '$name', pg_backend_pid(), list FROM leftovers");
}

sub _seen
{
	my ($worker, $name, $column) = @_;

	return $worker->sql("SELECT $column FROM sessions WHERE queue = '@{[ $worker->queue ]}' AND name = '$name'");
}

sub _holds_lock
{
	my ($worker) = @_;

	return $worker->sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'
		AND classid = $CLASS_OF_LOCKS AND objid = abs(hashtext('@{[ $worker->queue ]}'))") > 0;
}

# The first handler litters, and then runs these last steps.
sub _check_next_attempt
{
	my ($workers, $name, @last) = @_;
	my $has_gone_back = 'NOT leased AND failed_at IS NOT NULL';

	$_->put("$name/1", [ _litter($_), @last ], []) foreach @$workers;
	eventually($workers, "a handler litters its session, and $name",
		sub { $_->have_left("$name/1") || $_->are($has_gone_back, "$name/1") });
	eventually($workers, '... and its advisory lock ends with it', sub { !_holds_lock($_) });
	$_->put("after it $name/1", [ step('mark'), _look($_, $name) ]) foreach @$workers;
	eventually($workers, '... and the next handler has no mark of it', sub { $_->have_left("after it $name/1") });
	each_is($workers, '... nor a setting, role, table, cursor or channel',
		sub { _seen($_, $name, q{'[' || leftovers || ']'}) }, '[]');
	return;
}

# The pool has five connections. Behind a pooler, the server's sessions say nothing about the worker's connections.
sub _check_reuse
{
	my ($workers) = @_;
	my @direct = grep { $_->label !~ /^kit/ } @$workers;
	my @messages = map { "reuse/$_" } 1 .. 9;
	my @failures = (step(fail => 'no'), step(sql => 'SELECT 1 / 0'), step(retry_after => 0));

	foreach my $worker (@direct)
	{
		$worker->put_all(map { [ $messages[$_], [ $failures[ $_ % 3 ] ], [ _look($worker, 'reuse') ] ] } 0 .. 8);
	}
	eventually(\@direct, 'nine messages fail once each', sub { $_->have_left(@messages) });
	each_is(\@direct, '... which costs no connection', sub { _seen($_, 'reuse', 'count(DISTINCT pid) <= 5') }, 't');
	return;
}

sub check_sessions
{
	my ($workers) = @_;

	$_->sql("SET client_min_messages = warning; $PREPARATION") foreach @$workers;
	_check_next_attempt($workers, 'commits');
	_check_next_attempt($workers, 'fails', step(retry_after => 3_600_000));
	_check_next_attempt($workers, 'snoozes', step(snooze => 3_600_000));
	_check_reuse($workers);
	return;
}

1;
