# shellcheck shell=bash
# Builds the C# for the TAP files that run it, and checks its format and its API. scripts/test sources this file.

# shellcheck source=scripts/dotnet.sh
. "$ROOT/scripts/dotnet.sh"

! tap_needs OUTBOX_DOTNET || suite_dotnet
