# The consumers in Node and Go handle each event once and in the order of its aggregate, whatever fails.

use strict;
use warnings;

use OutboxConsumers;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $gopath = '/usr/share/gocode';
my @missing = grep { !-e } '/usr/bin/go', map { "$gopath/src/github.com/$_" } qw(lib/pq nats-io/nats.go);
plan skip_all => "no @missing" if @missing;
needs_npm();

my $examples = checkout() . '/examples';
my $dir = PostgreSQL::Test::Utils::tempdir('consumers');
my @go = ('env', 'GO111MODULE=off', "GOPATH=$gopath", "GOCACHE=$dir/cache", '/usr/bin/go');
my $node = npm_folder('examples/node');

system_or_bail(@go, 'build', '-o', "$dir/consumer", "$examples/go/consumer/main.go");
command_ok([ @go, 'vet', "$examples/go/consumer/main.go" ], 'go vet finds nothing');
command_like([ '/usr/bin/gofmt', '-d', "$examples/go" ], qr/\A\z/, 'gofmt changes nothing');

# Copies an example with one change to its handler.
sub write_variant
{
	my ($from, $to, $pattern, $replacement) = @_;
	my $source = slurp_file("$examples/$from");

	$source =~ s/$pattern/$replacement/ or die "$from does not match $pattern";
	append_to_file($to, $source);
	return;
}

write_variant('node/consumer.js', "$node/swallowing.js", qr/\[INBOX, totals\]\)\K/, '.catch(() => {})');
write_variant('go/consumer/main.go', "$dir/swallowing.go", qr/inbox, totals\)\K/, '; err = nil');
system_or_bail(@go, 'build', '-o', "$dir/swallowing", "$dir/swallowing.go");

check_consumers(
	nats_servers(),
	node => { plain => [ 'node', "$node/consumer.js" ], swallowing => [ 'node', "$node/swallowing.js" ] },
	go => { plain => ["$dir/consumer"], swallowing => ["$dir/swallowing"] });
done_testing();
