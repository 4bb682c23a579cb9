# OutboxContractAnswers.pm
#
# The part of the libraries' suite in which the answer to a Commit is lost. The worker gets a reset in its place.
# The server does not notice, so its session stays, with the next message if that was begun in the same round trip.

package OutboxContractAnswers;

use strict;
use warnings;

use Exporter 'import';
use OutboxContractCases;
use OutboxContractChecks;
use OutboxProxy;
use Test::More;

our @EXPORT = qw(start_losing_proxy begin_lost_answer);

my $BACKLOG = 40;

# The server reports a new application_name at the end of a round trip, so this marks the answer to a Commit.
my $MARK = 'an answer to lose';
my $PREPARATION = <<"SQL";
CREATE TABLE marks ();
GRANT INSERT ON marks TO app;
CREATE FUNCTION mark_answer() RETURNS trigger LANGUAGE plpgsql AS \$\$
BEGIN
	PERFORM set_config('application_name', '$MARK', false);
	RETURN NULL;
END \$\$;
CREATE CONSTRAINT TRIGGER mark_answer AFTER INSERT ON marks INITIALLY DEFERRED
FOR EACH ROW EXECUTE FUNCTION mark_answer();
SQL

# The tags of COMMIT and BEGIN. Only ParseComplete, BindComplete and NoData can stand between them.
my $JOINED_ANSWER = qr/COMMIT\0(?:[12n]\0\0\0\x04)*C\0\0\0\x0aBEGIN\0/;

# Returns a proxy that loses one answer. If the client joins Commit and Begin, it waits for an answer to both.
sub start_losing_proxy
{
	my ($port, $joins) = @_;

	return OutboxProxy->start(target => $port, lose_at => $joins ? $JOINED_ANSWER : qr/$MARK/);
}

# Adds a backlog to the names of the worker's messages. Its middle message marks its answer.
sub _put_backlog
{
	my ($worker, $names) = @_;
	my @messages = map { [ 'backlog ' . (@$names + $_) . '/1', [ step(write => 'a') ] ] } 1 .. $BACKLOG;

	push @{ $messages[ $BACKLOG / 2 ][1] }, step(sql => 'INSERT INTO marks DEFAULT VALUES');
	$worker->put_all(@messages);
	push @$names, map { $_->[0] } @messages;
	return;
}

# Each worker connects through its proxy. It returns the function that ends the part.
sub begin_lost_answer
{
	my ($workers, $proxy_of) = @_;
	my %names_of = map { $_ => [] } @$workers;

	foreach my $worker (@$workers)
	{
		$worker->sql($PREPARATION) if $worker->sql(q{SELECT to_regclass('marks') IS NULL}) eq 't';
	}
	# A worker joins only while it is busy, which can take several backlogs on a slow machine.
	eventually($workers, 'the answer to a commit is lost', sub {
		my $names = $names_of{$_};

		return 1 if $proxy_of->{$_}->swallowed;
		_put_backlog($_, $names) if !@$names || $_->have_left(@$names);
		return 0;
	});

	return sub {
		eventually($workers, '... and no message stays locked', sub { $_->have_left(@{ $names_of{$_} }) });
		foreach my $worker (@$workers)
		{
			my $count = @{ $names_of{$worker} };
			my $effects = "SELECT count(*), count(DISTINCT event) FROM effects WHERE queue = '@{[ $worker->queue ]}'";

			each_is([$worker], '... and each has its effect once', sub { $_->sql($effects) }, "$count|$count");
		}
		each_is($workers, '... at its first attempt', sub { $_->attempts_of(@{ $names_of{$_} }) }, '1');
		stop_workers($workers);
	};
}

1;
