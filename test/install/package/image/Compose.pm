# Compose.pm
#
# Carries out the manual's "docker compose" commands with Container.pm. docker-compose itself only reads compose.yaml.
# A command or a key that this module does not know is an error, so that nothing goes untested.

package Compose;

use strict;
use warnings;

use Container;
use Exporter 'import';
use JSON::PP;
use Text::ParseWords qw(shellwords);

our @EXPORT = qw(compose);

my %known = map { $_ => 1 } qw(build command depends_on environment healthcheck image networks ports profiles volumes);
my %containers;

sub _await
{
	my ($services, $name, $condition) = @_;

	return $containers{$name}->wait_success if $condition eq 'service_completed_successfully';
	my ($form, @check) = @{ $services->{$name}{healthcheck}{test} };

	die "$name: cannot wait for $condition with $form" unless $condition eq 'service_healthy' && $form eq 'CMD';
	return $containers{$name}->wait_healthy(@check);
}

# Starts a service after those that it depends on.
sub _start
{
	my ($services, $name) = @_;
	my $service = $services->{$name};
	my @unknown = grep { defined $service->{$_} && !$known{$_} } keys %$service;

	die "$name: unknown keys @unknown" if @unknown;
	return if $containers{$name};
	foreach my $other (sort keys %{ $service->{depends_on} })
	{
		_start($services, $other);
		_await($services, $other, $service->{depends_on}{$other}{condition});
	}
	$containers{$name} = Container->run(
		name => $name,
		image => $service->{build} ? 'outbox' : $service->{image} =~ s/:.*//r,
		command => $service->{command},
		environment => $service->{environment},
		volumes => { map { $_->{source} => $_->{target} } @{ $service->{volumes} } },
		ports => { map { $_->{published} => $_->{target} } @{ $service->{ports} } });
	return;
}

# Carries out one command line, and dies if it fails. "exec" reads $input and returns its output.
sub compose
{
	my ($line, $input) = @_;
	my ($options, $command) = $line =~ /^docker compose ((?:(?:--profile|-f) \S+ )*)(.*)/ or die "not Compose: $line";
	my ($verb, $name, @words) = shellwords($command);

	return $containers{$name}->execute(\@words, $input) if $verb eq 'exec';
	return $containers{$name}->$verb if $verb eq 'stop' || $verb eq 'start';

	my $config = output_of([ 'docker-compose', split(' ', $options), qw(config --format json) ]);
	my $services = decode_json($config)->{services};
	my @names = sort keys %$services;

	if ($command eq 'up --wait')
	{
		_start($services, $_) foreach @names;
		_await($services, $_, 'service_healthy') foreach grep { $services->{$_}{healthcheck} } @names;
	}
	elsif ($command eq 'down')
	{
		$_->stop foreach delete @containers{@names};
	}
	else
	{
		die "unknown command: $line";
	}
	return '';
}

1;
