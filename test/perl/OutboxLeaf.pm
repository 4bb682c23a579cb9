# OutboxLeaf.pm
#
# An OutboxNats that is a hub, and whose url() leads to a leaf node of the newest nats-server. The test's own tools
# talk to the hub. Both servers have the same users and limits, and they start, stop and freeze together.
# The test file fails if their link was closed for a message over max_payload.

package OutboxLeaf;

use strict;
use warnings;

use Carp;
use OutboxTest ();
use PostgreSQL::Test::Cluster;
use Test::More ();

use parent -norequire, 'OutboxNats';

# This lets requests to JetStream cross the link without a domain, so the product needs no other settings.
my $NO_DOMAIN = q(default_js_domain { "$G": "" });

my $owner = $$;
my @hubs;

sub url { return $_[0]->{leaf}->url }

# The leaf's log comes last, because it has what a server says about the product's connections.
sub log_content
{
	my ($self) = @_;

	return $self->SUPER::log_content . $self->{leaf}->log_content;
}

# The lines in which either server says that it has closed the link for a message's size.
sub oversized
{
	my ($self) = @_;

	return grep { /\blid:\d+ .*maximum payload exceeded/ } split(/\n/, $self->log_content);
}

sub _leaf_options
{
	my ($self) = @_;
	my $remote = "nats-leaf://leaf:leaf\@127.0.0.1:$self->{leaf_port}";

	return (%$self{qw(max_payload user password authorization monitor)},
		config => qq($NO_DOMAIN\nleafnodes { remotes: [ { url: "$remote" } ] }\n) . ($self->{config} // ''));
}

sub write_config
{
	my ($self, %changed) = @_;

	@$self{ keys %changed } = values %changed;
	$self->{leaf_port} //= PostgreSQL::Test::Cluster::get_free_port();
	$self->{leaf}->write_config($self->_leaf_options) if $self->{leaf};
	local $self->{config} = ($self->{config} // '') . "\n$NO_DOMAIN\nleafnodes { listen: 127.0.0.1:$self->{leaf_port}, "
	  . 'authorization { user: leaf, password: leaf, timeout: 60 } }';
	return $self->SUPER::write_config;
}

# Whether the leaf reaches the hub's JetStream, as far as the tool may ask.
sub _is_linked
{
	my ($self) = @_;
	my @answers = map { ($_->try_tool('info', 'NO_SUCH_STREAM'))[2] } $self, $self->{leaf};

	return $answers[0] !~ /does not exist/ || $answers[1] =~ /does not exist/;
}

sub _launch
{
	my ($self) = @_;
	my $program = $ENV{NEWER_NATS_SERVER} || croak 'a leaf node needs NEWER_NATS_SERVER';

	$self->SUPER::_launch;
	if ($self->{leaf})
	{
		$self->{leaf}->restart;
	}
	else
	{
		$self->{leaf} =
		  OutboxNats->start($self->_leaf_options, name => "$self->{name}_leaf", program => $program, jetstream => 0);
		push @hubs, $self;
	}
	$self->wait_until(30, sub { $self->_is_linked }) or croak 'the leaf node does not reach its hub';
	return;
}

sub kill9 { my ($self) = @_; return $self->_on_both('kill9') }
sub stop { my ($self) = @_; return $self->_on_both('stop') }
sub reload { my ($self) = @_; return $self->_on_both('reload') }
sub freeze { my ($self) = @_; return $self->_on_both('freeze') }
sub thaw { my ($self) = @_; return $self->_on_both('thaw') }

sub _on_both
{
	my ($self, $name) = @_;
	my $method = OutboxNats->can($name);

	$self->{leaf}->$method if $self->{leaf} && $self->{leaf}->pid;
	return $self->$method;
}

# The product's connections are at the leaf.
sub monitor
{
	my ($self, $path) = @_;

	return $path =~ /^connz/ ? $self->{leaf}->monitor($path) : $self->SUPER::monitor($path);
}

END
{
	foreach my $line (map { $_->oversized } $$ == $owner ? @hubs : ())
	{
		Test::More::diag("the link of a leaf node was closed: $line");
		$? ||= 1;
	}
}

1;
