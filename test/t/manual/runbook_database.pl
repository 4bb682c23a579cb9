# The steps of docs/recovery.md for a database that has failed over or is restored, as they are printed.

use strict;
use warnings;

use OutboxLoss;
use OutboxRunbook;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = start_nats(undef, 'OUTBOX');
my $primary = open_shop($nats, allows_streaming => 1);

# The pending events are sent again after the disaster, and the database forgets the ones that follow them.
sub before_backup
{
	operate(q{SELECT outbox.pause('invoice')});
	return sql(q{SELECT outbox.enqueue('invoice', i::text, 'issued', '{}') FROM generate_series(1, 2) i});
}

sub after_backup
{
	operate(q{SELECT outbox.resume('invoice')});
	return events(100);
}

# ---------------------------------------------------------- the database failed over

events(5);
has_handled(5, 'at first');
before_backup();
$primary->backup('base');
after_backup();
$primary->stop('immediate');

my $node = PostgreSQL::Test::Cluster->new('standby');
$node->init_from_backup($primary, 'base', has_streaming => 1);
$node->start;
$node->promote;
watch_database($node, 'shop');
operate(q{SELECT outbox.resume('invoice')});
reports('ok', 'failed over: health() comes to ok by itself');
like(operate((steps('The database failed over'))[0]), qr/^t\nOUTBOX\|8\|0\|0\|0\|/, 'failed over: the stream has all that the database knows');
events(5);
has_handled(113, 'failed over');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'failed over: new events have higher positions than the forgotten ones');

# --------------------------------------------------------- the database is restored

my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';

before_backup();
system_or_bail('pg_dump', '--format=custom', '--file', $dump, $node->connstr('shop'));
after_backup();
$node->safe_psql('postgres', 'DROP DATABASE shop WITH (FORCE)');
system_or_bail('pg_restore', '--exit-on-error', '--create', '--dbname', $node->connstr('postgres'), $dump);
operate(q{SELECT outbox.resume('invoice')});
reports('not_armed', 'restored: health() says that it is not armed', 'armed');
like(operate((steps('The database is restored'))[0]), qr/^t\nt\nOUTBOX\|16\|0\|0\|0\|/, 'restored: the stream has all that the database knows');
events(5);
has_handled(221, 'restored');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'restored: new events have higher positions than the forgotten ones');
reports('ok', 'restored: all is well again');

unlike($nats->log_content, qr/Violation/, "the manual's permissions cover everything");
check_no_crash($node);
done_testing();
