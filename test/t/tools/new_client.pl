# A new client joins scripts/test, scripts/dist and the linters through its folder alone.
# test/install/package/set_version shows the same for its version, and bench_report.pl for its benchmark.

use strict;
use warnings;

use File::Basename qw(dirname);
use File::Path qw(make_path);
use File::Spec;
use IPC::Run;
use OutboxDist;
use PostgreSQL::Test::Utils;
use Test::More;

my $clone = File::Spec->rel2abs(PostgreSQL::Test::Utils::tempdir()) . '/outbox';

sub add_file
{
	my ($name, $text) = @_;
	my $path = "$clone/clients/ruby/$name";

	make_path(dirname($path));
	append_to_file($path, $text);
	chmod(oct('755'), $path) or die "chmod: $!";
	return;
}

# Returns the exit code and the output.
sub run_in_clone
{
	IPC::Run::run([ 'env', '-C', $clone, @_ ], '<', \'', '>', \my $out, '2>&1');
	return ($? >> 8, $out);
}

sub output_of { return (run_in_clone(@_))[1] }

delete local @ENV{qw(OUTBOX_TEST_WITHOUT OUTBOX_TEST_STRICT)};
new_repository($clone, qw(test/t test/sql/regress test/static/lint));
add_file('tasks/check', qq{#!/bin/sh\necho "\$LACKS"\n});
add_file('tasks/dist', qq{#!/bin/sh\necho packed >"\$1/outbox.gem"\n});
add_file($_, '') foreach qw(t/contract.pl t/own.pl lib/outbox.rb);
commit_all($clone);

is(output_of(qw(scripts/test --list ruby)), "ruby/contract.pl\nruby/own.pl\n", 'its name runs its TAP files');
is(output_of(qw(scripts/test --list clients/ruby/t/own.pl)), "ruby/own.pl\n", 'a path runs one of them');
like(output_of(qw(scripts/test --list --rest)), qr{^ruby/contract\.pl\nruby/own\.pl$}m, 'CI runs them');
is_deeply([ output_of(qw(scripts/test --list libraries)) =~ m{^ruby/.*}mg ], ['ruby/contract.pl'],
	'the common suite includes it');
unlike(output_of(qw(scripts/test --list)), qr/ruby/, 'the short run does not');

my ($code, $out) = run_in_clone(qw(LACKS=Bundler OUTBOX_TEST_STRICT=1 scripts/test --rest));
is($code, 1, 'a strict run fails if it lacks something');
like($out, qr/lacks Bundler, for the tests of ruby/, '... and names that');
like(output_of(qw(LACKS=Bundler scripts/test ruby)), qr/going on without Bundler.*leaves out all/s,
	'another run leaves it out');

like(output_of(qw(scripts/dist ruby)), qr/^\w{64}  outbox\.gem$/m, 'scripts/dist writes its package');
like(output_of(qw(LACKS=Bundler scripts/dist ruby)), qr/ruby is left out\. It needs Bundler/,
	'... or says what it lacks');

is(output_of(qw(test/static/lint/files ruby)), "clients/ruby/lib/outbox.rb\n", 'the common linters read its files');
add_file('tasks/lint', "#!/bin/sh\n");
is(output_of(qw(test/static/lint/files ruby)), '', '... but leave its own language to its own linters');
like(output_of(qw(test/static/lint/files shell)), qr{^clients/ruby/tasks/lint$}m, '... and still read its scripts');

done_testing();
