# OutboxRelease.pm
#
# An installation of PostgreSQL with a release of outbox, and the way from there to this tree.
#
#   my $install = release_install('1.1.0');        # or skips the file
#   my $node = new_cluster('main', nats => $nats, install_path => $install->{path});
#   ... what users of the release did ...
#   update_node($node, $install, 'postgres');
#
# A file of t/update/ with the line "# Runs for each release since VERSION." is run once for each of those rows of
# sql/update/RELEASED. It learns its release from release_to_update().

use strict;
use warnings;

package OutboxRelease;

use Carp;
use Exporter 'import';
use File::Basename qw(dirname);
use File::Copy qw(copy);
use OutboxCopies;
use OutboxDocs qw(blocks_in);
use PostgreSQL::Test::Utils ();
use Test::More;

our @EXPORT = qw(newest_release release_to_update is_since release_kit released_blocks release_install install_current
  update_node);

sub newest_release
{
	return (split(' ', PostgreSQL::Test::Utils::slurp_file(dirname(__FILE__) . '/../../sql/update/RELEASED')))[0];
}

sub release_to_update { return $ENV{OUTBOX_TEST_UPDATE_FROM} || newest_release() }

# Whether the first version is the second or a later one.
sub is_since
{
	my ($version, $first) = map { pack('N*', split(/\./)) } @_;

	return $version ge $first;
}

# The text of a release's outbox-source.sql.
sub release_kit
{
	my ($version) = @_;

	return PostgreSQL::Test::Utils::slurp_file("$ENV{OUTBOX_RELEASES}/$version/outbox-source.sql");
}

# The blocks of code of a page as a release has printed it, in the form of OutboxDocs' blocks().
sub released_blocks
{
	my ($version, $page) = @_;

	return blocks_in($page, PostgreSQL::Test::Utils::slurp_file("$ENV{OUTBOX_RELEASES}/$version/$page"));
}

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
# That script compiles the newest release, that of release_to_update(), and each one that a call gives as a literal.
sub release_install
{
	my ($version) = @_;

	plan skip_all => 'no build of the releases: that needs the history' if !$ENV{OUTBOX_RELEASES};
	plan skip_all => "the library of $version crashes a server with assertions" if $version eq '1.2.0' && _has_assertions();
	my $release = "$ENV{OUTBOX_RELEASES}/$version";

	croak "release $version is not compiled: pass it as a literal" if !-e "$release/outbox.so";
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
