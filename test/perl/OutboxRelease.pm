# OutboxRelease.pm
#
# An installation of PostgreSQL with a release of outbox, and the way from there to this tree.
#
#   my $install = release_install('1.1.0');        # or skips the file
#   my $node = new_cluster('main', nats => $nats, install_path => $install->{path});
#   ... what users of the release did ...
#   update_node($node, $install, 'postgres');

use strict;
use warnings;

package OutboxRelease;

use Carp;
use Exporter 'import';
use File::Copy qw(copy);
use OutboxCopies;
use PostgreSQL::Test::Utils ();
use Test::More;

our @EXPORT = qw(release_install install_current update_node);

# Under another inode, as a package does it: a running server keeps the library that it has loaded.
sub _replace
{
	my ($from, $to) = @_;

	unlink($to);
	copy($from, $to) or croak "could not copy $from: $!";
	return;
}

sub _has_assertions
{
	return PostgreSQL::Test::Utils::check_pg_config('#define USE_ASSERT_CHECKING 1');
}

# Like private_install(), but with a release that scripts/test has built in OUTBOX_RELEASES. Call it before the first check.
sub release_install
{
	my ($version) = @_;

	plan skip_all => 'no build of the releases: that needs the history' if !$ENV{OUTBOX_RELEASES};
	plan skip_all => "the library of $version crashes a server with assertions" if $version eq '1.2.0' && _has_assertions();
	my $release = "$ENV{OUTBOX_RELEASES}/$version";
	my $install = private_install() or plan skip_all => 'this build of PostgreSQL finds its files only where it was installed';
	my %files = ('outbox.so' => $install->{library}, 'outbox.control' => "$install->{scripts}/outbox.control");
	my $script = "outbox--$version.sql";

	foreach my $name (keys %files)
	{
		_replace($files{$name}, "$files{$name}.current");
		_replace("$release/$name", $files{$name});
	}
	_replace("$release/sql/$script", "$install->{scripts}/$script");
	return { %$install, replaced => [ values %files ] };
}

# Installs the files of this tree. A running server has the old library until it is restarted.
sub install_current
{
	my ($install) = @_;

	_replace("$_.current", $_) foreach @{ $install->{replaced} };
	return;
}

# The usual update: new files, a restart, and ALTER EXTENSION in these databases.
sub update_node
{
	my ($node, $install, @databases) = @_;

	install_current($install);
	$node->restart;
	$node->safe_psql($_, 'ALTER EXTENSION outbox UPDATE') foreach @databases;
	return;
}

1;
