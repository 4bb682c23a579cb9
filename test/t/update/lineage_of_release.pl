# The copies, renamed databases and dumps of a release get their lineage without a step of the operator.

use strict;
use warnings;

use OutboxLineage;
use OutboxRelease;
use Test::More;

# In this release, a template's copy has exactly the id keys of its template.
live('each database of a release replays its own line', <<'HISTORY', install => release_install('1.2.0'));
create base; write base; archive base; write base;
template base early; arm early; write early; archive early; archive base;
template base sibling; arm sibling; template base unarmed;
rename early tenant; write tenant; archive tenant;
dump tenant; write tenant; archive tenant; restore tenant restored; arm restored; write tenant; archive tenant;
update; warned sibling yes; warned base no;
check sibling; check tenant; check restored; arm unarmed; check unarmed; drop unarmed;
template base late; arm late; check late; warned late no; write late; write base; archive base;
write tenant; archive tenant; restore tenant again; arm again; warned again yes; write again; write tenant;
dump late; drop late; restore late moved; arm moved
HISTORY

done_testing();
