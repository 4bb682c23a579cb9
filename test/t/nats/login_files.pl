# Files with a login, credentials, a seed or a key work as editors save them, and the error
# for one that cannot work names its setting and the cause. All connections read them
# with the same code; outbox-replay is the quickest way to make one.

use strict;
use warnings;

use IPC::Run;
use OutboxConnect qw(connects refused use_database);
use OutboxKeys qw(secret_file certificate nkey operator_mode);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $bom = "\xEF\xBB\xBF";
my $user = nkey('U');
my $authority = certificate('DNS:authority');
my $own = certificate('IP:127.0.0.1', $authority);
my ($operator_config, $credentials) = operator_mode();
my $plain = OutboxNats->start(authorization => qq(users: [ { user: app, password: "pass word" }, { user: odd, password: "pass " }, { nkey: $user->{public} } ]));
my $token = OutboxNats->start(authorization => 'token: sesame');
my $operator = OutboxNats->start(config => $operator_config);
my $tls = OutboxNats->start(config => qq(tls { cert_file: "$own->{cert}", key_file: "$own->{key}", ca_file: "$authority->{cert}", verify: true, timeout: 60 }));
my $seed_file = secret_file("$bom$user->{seed} \r\n");
my $node = new_cluster('main', nats => $plain, extra => "outbox.nkey_seed_file = '$seed_file'");

$node->safe_psql('postgres', q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
ok(wait_published($node, 'postgres', 1, timeout => 10), 'the relay logs in with a seed that was saved on Windows') or BAIL_OUT('no event to replay');
use_database($node);

my %saved = (
	'with CRLF' => sub { $_[0] =~ s/\n/\r\n/gr },
	'with a byte order mark' => sub { "$bom$_[0]" },
	'with trailing blanks' => sub { $_[0] =~ s/\n/ \t\n/gr },
	'with all of these, and no end of its last line' => sub { $bom . ($_[0] =~ s/\n/ \r\n/gr =~ s/\r\n\z//r) });

foreach my $how (sort keys %saved)
{
	my $save = sub { secret_file($saved{$how}->($_[0])) };

	connects("a password $how", $plain->url, '--login-file', $save->("app:pass word\n"));
	connects("a token $how", $token->url, '--login-file', $save->("sesame\n"));
	connects("a seed $how", $plain->url, '--nkey', $save->("$user->{seed}\n"));
	connects("credentials $how", $operator->url, '--creds', $save->($credentials));
	connects("certificates and a key $how", $tls->url, map { $_->[0], $save->(slurp_file($_->[1])) }
		  [ '--tls-ca', $authority->{cert} ], [ '--tls-cert', $own->{cert} ], [ '--tls-key', $own->{key} ]);
}
connects('a password that does end with a space', $plain->url, '--login-file', secret_file("odd:pass \n"));

sub utf16 { return "\xFF\xFE" . ($_[0] =~ s/(.)/$1\0/gsr) }

IPC::Run::run([ qw(openssl pkey -aes128 -passout pass:secret -in), $own->{key} ], '>', \my $encrypted) or die 'could not encrypt the key';
refused(
	map { [ $_->[0], qr/could not connect: outbox\.$_->[3]/, $plain->url, $_->[1], secret_file($_->[2]), @$_[ 4 .. $#$_ ] ] }
	  [ 'a login in UTF-16', '--login-file', utf16("app:pass word\r\n"), 'login_file is UTF-16' ],
	[ 'a login of blanks', '--login-file', "$bom \r\n", 'login_file does not begin' ],
	[ 'credentials as a login', '--login-file', $credentials, 'login_file has credentials or a key' ],
	[ 'credentials in UTF-16', '--creds', utf16($credentials), 'credentials_file is UTF-16' ],
	[ 'credentials without a JWT', '--creds', "$user->{seed}\n", 'credentials_file contains no JWT' ],
	[ 'credentials with wrapped lines', '--creds', $credentials =~ s/(.{72})/$1\n/gr, 'credentials_file has a damaged JWT' ],
	[ 'credentials without a seed', '--creds', $credentials =~ s/^SU.*//mr, 'credentials_file contains no seed' ],
	[ 'a public key as a seed', '--nkey', "$user->{public}\n", 'nkey_seed_file contains no seed' ],
	[ 'a seed that is cut off', '--nkey', substr($user->{seed}, 0, -1), 'nkey_seed_file contains no seed.*damaged' ],
	[ 'an authority in UTF-16', '--tls-ca', utf16(slurp_file($authority->{cert})), 'tls_ca_file is UTF-16' ],
	[ 'a key with a passphrase', '--tls-key', $encrypted, 'tls_key_file is encrypted', '--tls-cert', $own->{cert} ]);

check_no_crash($node);
done_testing();
