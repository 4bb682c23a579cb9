# The consumers in Node and Go handle each event once and in the order of its aggregate, whatever fails.

use strict;
use warnings;

use OutboxConsumers;
use OutboxNode;
use OutboxTest;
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

# Copies an example, and inserts each text after the match of its pattern.
sub write_variant
{
	my ($from, $to, %insertions) = @_;
	my $source = slurp_file("$examples/$from");

	$source =~ s/$_\K/$insertions{$_}/ or die "$from does not match $_" foreach keys %insertions;
	append_to_file($to, $source);
	return;
}

my $set_trace = q{SELECT set_config('outbox.traceparent', $1, true)};
my $reply = q{SELECT outbox.enqueue('reply', '1', 'made', '{}')};

write_variant('node/consumer.js', "$node/swallowing.js",
	qr/\[INBOX, totals\]\)/ => '.catch(() => {})',
	qr/db\.query\('COMMIT'\)/ => q{.then(() => ({ command: 'COMMIT' }))});
write_variant('go/consumer/main.go', "$dir/swallowing.go",
	qr/inbox, totals\)/ => '; err = nil',
	qr/tx\.Commit\(\); / => 'false && ');
write_variant('node/consumer.js', "$node/replying.js", qr/function handle\(.*\n/ => <<"JS");
	if (messages.length === 0) throw new Error('no messages')
	for (const message of messages) {
		await db.query("$set_trace", [message.headers.get('traceparent')])
		await db.query("$reply")
	}
JS
write_variant('go/consumer/main.go', "$dir/replying.go", qr/func handle\(.*\n/ => <<"GO");
	if len(messages) == 0 {
		return errors.New("no messages")
	}
	for _, m := range messages {
		tx.Exec("$set_trace", m.Header.Get("traceparent"))
		tx.Exec("$reply")
	}
GO
my @variants = qw(swallowing replying);
system_or_bail(@go, 'build', '-o', "$dir/$_", "$dir/$_.go") foreach @variants;

check_consumers(
	usual_or_full({ system => undef }, nats_servers()),
	node => { plain => [ 'node', "$node/consumer.js" ], map { $_ => [ 'node', "$node/$_.js" ] } @variants },
	go => { plain => ["$dir/consumer"], map { $_ => ["$dir/$_"] } @variants });
done_testing();
