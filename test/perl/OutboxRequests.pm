# OutboxRequests.pm
#
# An operator who has nothing but the source of OutboxSource.pm.
#
#   use_source($source);
#   is(outcome('redrive()'), 'done|1|', 'one dead letter is sent again');

package OutboxRequests;

use strict;
use warnings;

use Exporter 'import';
use OutboxSource;
use OutboxTest;
use Test::More;

our @EXPORT = qw(use_source on_call ask outcome_of outcome wait_on_call finding refuse_outcomes accept_outcomes);

my $source;

# Chooses the source, and gives it the role "on_call" unless it has that.
sub use_source
{
	($source) = @_;
	return if $source->safe_psql('shop', q{SELECT to_regrole('on_call')}) ne '';
	$source->safe_psql('shop', 'CREATE ROLE on_call LOGIN');
	source_sql($source, 'owner', q{SELECT outbox.grant_operator('on_call'), outbox.grant_reader('on_call')});
	return;
}

sub on_call { return source_sql($source, 'on_call', "SET client_min_messages = warning; $_[0]") }

sub wait_on_call
{
	my ($query, $expected) = @_;

	return wait_for_query($source, 'shop', "SET ROLE on_call; $query", expected => $expected // 't',
		explain => sub { diag(on_call('TABLE outbox.requests; SELECT * FROM outbox.health()')) });
}

# Makes a call, and returns the id of its request.
sub ask { return (split(/\|/, on_call("SELECT * FROM outbox.$_[0]")))[0] }

# Waits for the end of a request, and returns its state, its result and its error.
sub outcome_of
{
	my $request = "FROM outbox.requests WHERE request_id = '$_[0]'";

	wait_on_call("SELECT state NOT IN ('waiting', 'queued', 'running') $request");
	return on_call("SELECT state, result, last_error $request");
}

sub outcome { return outcome_of(ask($_[0])) }

# Waits until outbox.health() has this reason, if need be with a detail that matches, and returns its remedy.
sub finding
{
	my ($reason, $detail) = @_;
	my $row = sprintf(q{FROM outbox.health() WHERE reason = '%s' AND detail ~ '%s'}, $reason, $detail // '');
	my $remedy;

	wait_until(60, sub { $remedy = on_call("SELECT remedy $row") }, sub { diag(on_call('SELECT outbox.health()')) });
	return $remedy;
}

# From now on, each report of a request fails. So a sidecar carries requests out, and the source does not learn of it.
sub refuse_outcomes
{
	$source->safe_psql('shop', q{
		CREATE FUNCTION public.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE $$no report$$; END';
		CREATE TRIGGER refuse BEFORE UPDATE ON outbox.source_request FOR EACH ROW EXECUTE FUNCTION public.refuse()});
	return;
}

sub accept_outcomes { return $source->safe_psql('shop', 'DROP FUNCTION public.refuse CASCADE') }

1;
