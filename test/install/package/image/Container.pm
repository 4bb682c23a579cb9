# Container.pm
#
# Runs a command of an image in Linux namespaces, with its own files and its own address on a private network.
# Only for the tests that test/install/package/image/run starts: the end of their namespaces removes all of this.

package Container;

use strict;
use warnings;

use Exporter 'import';
use File::Path qw(make_path);
use IPC::Run;
use JSON::PP;
use POSIX qw(WNOHANG);
use Time::HiRes qw(sleep);

our @EXPORT = qw(output_of read_text write_text wait_until);

my $top = $ENV{CONTAINERS};
my %addresses;
my $count = 0;

# Returns what a command prints, without the last line break. Dies if it fails.
sub output_of
{
	my ($command, $input) = @_;

	IPC::Run::run($command, '<', \($input // ''), '>', \my $output, '2>', \my $errors, IPC::Run::timeout(300));
	die "@$command: $output$errors" if $?;
	return $output =~ s/\n\z//r;
}

sub read_text
{
	my ($path) = @_;

	open(my $file, '<', $path) or die "$path: $!";
	local $/ = undef;
	return scalar(<$file>);
}

sub write_text
{
	my ($path, $text) = @_;

	open(my $file, '>', $path) or die "$path: $!";
	print {$file} $text;
	close($file) or die "$path: $!";
	return;
}

sub wait_until
{
	my ($seconds, $condition) = @_;
	my $end = time() + $seconds;

	until ($condition->())
	{
		return 0 if time() > $end;
		sleep(0.2);
	}
	return 1;
}

sub _ip { return output_of([ 'ip', split(' ', $_[0]) ]) }

sub _prepare_host
{
	die 'start this test with test/install/package/image/run' unless $top && $$ == 1;

	# "ip netns" keeps its names in /run.
	output_of([ qw(mount -t tmpfs tmpfs), $_ ]) foreach $top, '/run';
	_ip('link set lo up');
	_ip('link add name switch up address 02:00:00:00:00:01 type bridge');
	_ip('address add 192.0.2.1/24 dev switch');
	return;
}

# A name keeps its network namespace and its address, and every container can resolve it.
sub _add_to_network
{
	my ($name) = @_;
	my $number = keys(%addresses) + 2;

	return if $addresses{$name};
	$addresses{$name} = "192.0.2.$number";
	_ip("netns add $name");
	_ip("link add name port$number up master switch type veth peer name eth0 netns $name");
	_ip("-n $name address add $addresses{$name}/24 dev eth0");
	_ip("-n $name link set $_ up") foreach qw(lo eth0);
	write_text("$top/hosts", join('', "127.0.0.1 localhost\n", map { "$addresses{$_} $_\n" } sort keys %addresses));
	return;
}

sub _mount_files
{
	my ($self, $image) = @_;
	my $folder = $self->{folder};
	my $root = "$folder/root";
	my $layers = "lowerdir=$image,upperdir=$folder/upper,workdir=$folder/work";

	make_path($root, "$folder/upper", "$folder/work");
	output_of([ qw(mount -t overlay overlay -o), $layers, $root ]);
	output_of([ qw(mount --rbind /dev), "$root/dev" ]);
	output_of([ qw(mount -t tmpfs tmpfs), "$root/dev/shm" ]);
	write_text("$root/etc/hosts", '');
	output_of([ qw(mount --bind), "$top/hosts", "$root/etc/hosts" ]);
	foreach my $volume (keys %{ $self->{volumes} })
	{
		my @paths = ("$top/volumes/$volume", $root . $self->{volumes}{$volume});

		make_path(@paths);
		output_of([ qw(mount --bind), @paths ]);
	}
	write_text("$root$_", $self->{files}{$_}) foreach keys %{ $self->{files} };
	return;
}

# Creates a container and starts it. It needs "name" and "image", and takes "command" and these hashes:
# "environment", "volumes" (name => path), "files" (path => text) and "ports" (on the test's loopback => inside).
sub run
{
	my ($class, %options) = @_;
	my $image = "$ENV{IMAGES}/$options{image}";

	_prepare_host() if ++$count == 1;
	my $self = bless { folder => "$top/$count", %options }, $class;

	$self->{command} //= decode_json(read_text("$image/image.cmd"));
	$self->{environment} = { read_text("$image/image.env") =~ /^(\w+)=(.*)$/mg, %{ $options{environment} // {} } };
	_add_to_network($self->{name});
	$self->_mount_files($image);
	return $self->start;
}

# Returns the words that run a command in this container.
sub _inside
{
	my ($self, @command) = @_;
	my @variables = map { "$_=$self->{environment}{$_}" } sort keys %{ $self->{environment} };
	my @unshare = (qw(unshare --ipc --pid --fork --mount-proc), "--root=$self->{folder}/root");

	return ('nsenter', "--net=/run/netns/$self->{name}", @unshare, qw(/usr/bin/env -i), @variables, @command);
}

sub _spawn
{
	my ($self, @command) = @_;
	my $pid = fork() // die "fork: $!";

	return $pid if $pid;

	# A shell lets its background jobs ignore this signal, and they would pass that on.
	local $SIG{INT} = 'DEFAULT';
	open(STDOUT, '>>', "$self->{folder}/log") or die "log: $!";
	open(STDERR, '>&', \*STDOUT) or die "log: $!";
	exec(@command) or die "$command[0]: $!";
}

sub start
{
	my ($self) = @_;
	my @entrypoint = $self->{image} eq 'nats' ? () : 'docker-entrypoint.sh';

	delete $self->{status};
	$self->{pid} = $self->_spawn($self->_inside(@entrypoint, @{ $self->{command} }));
	foreach my $port (keys %{ $self->{ports} })
	{
		my $listen = "TCP4-LISTEN:$port,bind=127.0.0.1,reuseaddr,fork";
		my $target = "TCP4:$addresses{ $self->{name} }:$self->{ports}{$port}";

		push @{ $self->{forwarders} }, $self->_spawn('socat', $listen, $target);
	}
	return $self;
}

# Returns the command's wait status, or undef while it runs.
sub status
{
	my ($self) = @_;

	$self->{status} = $? if !defined $self->{status} && waitpid($self->{pid}, WNOHANG) > 0;
	return $self->{status};
}

sub log_text { return read_text("$_[0]->{folder}/log") }

# Like output_of(), in the container.
sub execute
{
	my ($self, $command, $input) = @_;

	return output_of([ $self->_inside(@$command) ], $input);
}

sub wait_healthy
{
	my ($self, @check) = @_;
	my $passed;

	wait_until(120, sub { defined $self->status || ($passed = eval { $self->execute(\@check); 1 }) });
	die "$self->{name} is not healthy: $@" . $self->log_text unless $passed;
	return $self;
}

sub wait_success
{
	my ($self) = @_;

	wait_until(120, sub { defined $self->status }) or die "$self->{name} does not end: " . $self->log_text;
	die "$self->{name} has failed: " . $self->log_text if $self->status != 0;
	return;
}

# Sends SIGINT, the stop signal of the PostgreSQL image, to the first process. Dies unless that ends it cleanly.
sub stop
{
	my ($self) = @_;

	foreach my $forwarder (@{ delete $self->{forwarders} // [] })
	{
		kill('TERM', $forwarder);
		waitpid($forwarder, 0);
	}
	kill('INT', output_of([ 'pgrep', '-P', $self->{pid} ])) unless defined $self->status;
	return $self->wait_success;
}

1;
