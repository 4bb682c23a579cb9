# The example's own tests pass in both editions, without NATS, in a database that is prepared as its README says.

use strict;
use warnings;

use OutboxDocs;
use OutboxDotnet;
use OutboxNode;
use OutboxSource;
use OutboxTest;
use Test::More;

needs_dotnet();
my $example = checkout() . '/examples/dotnet';
my ($setup) = map { $_->{language} eq 'psql' ? $_->{text} : () } blocks('examples/dotnet/README.md');
my $kit = "SET ROLE owner;\n\\i " . kit_file() . "\nRESET ROLE;";
my $tcp = "listen_addresses = '127.0.0.1'\n";

foreach my $edition (qw(extension kit))
{
	my $node = $edition eq 'kit'
	  ? new_source($edition, kit => 0, extra => $tcp)
	  : new_cluster($edition, create_extension => 0, extra => "${tcp}outbox.workers = 0");
	my $connection = 'Host=127.0.0.1;Port=' . $node->port . ';Database=registrations_test;Timeout=240;Command Timeout=240';

	if ($edition eq 'kit')
	{
		# A source has this role already.
		$setup =~ s/^CREATE ROLE owner .*//m or die 'the README creates no owner';
		$setup =~ s/^CREATE EXTENSION outbox;/$kit/m or die 'the README creates no extension';
	}
	$node->safe_psql('postgres', "\\cd $example\n$setup");

	local @ENV{qw(TEST_OWNER TEST_SERVICE)} = map { "$connection;Username=$_" } qw(owner registrations);
	check_xunit('Registrations.Tests', $edition);

	# The guide of 1.7.0 has printed the producer of that release's example.
  SKIP:
	{
		local $ENV{OUTBOX_DOTNET} = $ENV{OUTBOX_DOTNET_GUIDE} or skip 'the programs of 1.7.0 were not built', 1;

		check_xunit('Registrations.Tests', "1.7.0, $edition");
	}
	check_no_crash($node);
	$node->stop;
}
done_testing();
