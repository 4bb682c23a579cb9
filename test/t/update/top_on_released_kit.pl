# outbox-top opens on a source with the kit of 1.8.0, and says where the views are that this kit lacks.

use strict;
use warnings;

use OutboxRelease;
use OutboxSource;
use OutboxTop;
use Test::More;

plan skip_all => 'no build of the releases: that needs the history' unless $ENV{OUTBOX_RELEASES};

my $source = new_source('source', kit => 0);

source_sql($source, 'owner', release_kit('1.8.0'));
source_sql($source, 'owner', q{SELECT outbox.grant_operator('app')});
open_top($source, qw(app -d shop));
shows(qr/shop \(source\).*^SUBSCRIPTION/ms, 'the source opens');
foreach my $key (qw(5 6 p))
{
	press('8', qr/^VERDICT/m, 'it has its health');
	press($key, words('This view is on the sidecar'), "view $key says where it is");
}
wait_for_refresh();
press('P', words('This view is on the sidecar'), 'P is pressed there');
wait_for_refresh();
unlike(terminal()->screen, qr/only read|Pause all/, 'it asks nothing, and does not blame the role');

close_top();
done_testing();
