# OutboxTutorial.pm
#
# Follows docs/tutorial.md as its reader does, on servers that the caller has started, and checks what the page says.

package OutboxTutorial;

use strict;
use warnings;

use Exporter 'import';
use Test::More;

our @EXPORT = qw(follow_tutorial);

# Returns the page's SQL as scripts for new sessions. A block's first line names one of the reader's two terminals,
# so its script begins by connecting to that database, and by setting the role that an earlier block has set there.
sub _scripts
{
	my ($page) = @_;
	my (@scripts, %session_of);

	foreach my $block ($page =~ /^```sql\n(.*?)^```$/msg)
	{
		my ($terminal) = $block =~ /\A-- (\w+)$/m;

		if (!defined $terminal)
		{
			push @scripts, $block;
			next;
		}
		$session_of{$terminal} //= ($page =~ /`(\\connect $terminal)`/)[0] . "\n";
		push @scripts, $session_of{$terminal} . $block;
		$session_of{$terminal} .= $_ foreach $block =~ /^(SET ROLE .*\n)/mg;
	}
	return @scripts;
}

# Takes the text of the page, and four functions.
# "psql" runs a script in a new session. It returns the rows as psql -At prints them, and dies of an error.
# "wait_until" polls as that of OutboxTest does. "stop_nats" and "start_nats" do what their names say.
sub follow_tutorial
{
	my ($page, %way) = @_;
	my @scripts = _scripts($page);
	my $next = sub { return shift(@scripts) // die 'the tutorial has too few blocks' };
	my $run_next = sub { return $way{psql}->($next->()) };
	my $comes_to_show = sub {
		my ($script, $expected, $name) = @_;
		my $rows;

		local $Test::Builder::Level = $Test::Builder::Level + 1;
		$way{wait_until}->(90, sub { ($rows = $way{psql}->($script)) =~ $expected });
		return like($rows, $expected, $name);
	};
	my $health_of = sub { return "\\connect $_[0]\nSET ROLE $_[0]_app;\nSELECT verdict, reason FROM outbox.health()" };

	$run_next->() foreach 'the databases', 'the shop', 'billing', 'the first order', "billing's queue";
	$comes_to_show->($next->(), qr/\A1\|99\.50\z/, 'the first order gets its invoice');
	$run_next->();
	$comes_to_show->($next->(), qr/\A1\|99\.50\|t\z/, 'and the shop learns of it');

	$way{wait_until}->(90, sub { $way{psql}->("\\connect shop\nSELECT outbox.flush()") eq 't' });
	$way{stop_nats}->();
	like($run_next->(), qr/^1\|published\n2\|pending\n3\|pending\z/m, 'without NATS, two more orders wait');
	$comes_to_show->($health_of->('shop'), qr/not_connected/, 'health() says why');

	$way{start_nats}->();
	$comes_to_show->($next->(), qr/\A1\|99\.50\n3\|15\z/, 'with NATS back, only the sound order gets an invoice');
	$comes_to_show->(
		$next->(),
		qr/\Awarning\|messages_parked\n2\|[^\n]*"credit_limit"\z/,
		'the reader finds the failing event and its error');
	like($run_next->(), qr/\A1\n1\|99\.50\n2\|5000\n3\|15\z/, 'after its retry, each order has one invoice');
	$comes_to_show->($next->(), qr/\A1\|99\.50\|t\n2\|5000\|t\n3\|15\|t\z/, 'and the shop knows of all three');

	is_deeply(\@scripts, [], 'that was the last block');
	$comes_to_show->($health_of->($_), qr/\Aok\|\z/, "$_ is left healthy") foreach qw(shop billing);
	return;
}

1;
