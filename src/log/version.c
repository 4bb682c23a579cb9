/*
 * version.c
 *	  Which versions of the SQL objects this library works with.
 *
 * The library's version comes from the control file, by the Makefile. A new
 * library is loaded first, by a restart, and ALTER EXTENSION follows. Workers
 * wait in between. Applications go on if the SQL objects are those of the last
 * release; with any others, whatever would make an event fails.
 *
 * So no other code asks whether a table, a column or a function exists.
 */
#include "log/version.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/pg_extension.h"
#include "commands/extension.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/rel.h"

#include "runtime/extension.h"
#include "runtime/shmem.h"

/* The first line of sql/update/RELEASED. */
#define LAST_RELEASE "2.0.0"

/*
 * Can be found in the file, and is not folded into code:
 * t/update/under_load.pl makes "other versions" of the library.
 */
#define STAMP "outbox library version "
extern char outbox_version_stamp[];
char outbox_version_stamp[] = STAMP OUTBOX_VERSION;

const char *
outbox_version(void)
{
	return outbox_version_stamp + strlen(STAMP);
}

/* The version of the SQL objects, palloc'd; "" if they are just going. */
static char *
installed_version(void)
{
	Relation	relation = table_open(ExtensionRelationId, AccessShareLock);
	ScanKeyData	key;
	SysScanDesc	scan;
	HeapTuple	tuple;
	char	   *version = "";

	ScanKeyInit(&key, Anum_pg_extension_extname, BTEqualStrategyNumber, F_NAMEEQ, CStringGetDatum(OUTBOX_EXTENSION));
	scan = systable_beginscan(relation, ExtensionNameIndexId, true, NULL, 1, &key);
	tuple = systable_getnext(scan);
	if (tuple != NULL)
	{
		bool		isnull;

		version = TextDatumGetCString(heap_getattr(tuple, Anum_pg_extension_extversion, RelationGetDescr(relation), &isnull));
	}
	systable_endscan(scan);
	table_close(relation, AccessShareLock);
	return version;
}

static const char *
cure(const char *installed)
{
	if (strverscmp(installed, outbox_version()) < 0)
		return "run ALTER EXTENSION outbox UPDATE as a superuser";
	return "install that version of the library and restart the server";
}

bool
outbox_version_is_own(char *reason)
{
	const char *installed = installed_version();

	if (strcmp(installed, outbox_version()) == 0)
		return true;
	snprintf(reason, OUTBOX_TEXT_SIZE, "the library is of version %s, the SQL objects are of version %s: %s",
			 outbox_version(), installed, cure(installed));
	return false;
}

bool
outbox_version_is_usable(void)
{
	const char *installed = installed_version();

	return strverscmp(installed, LAST_RELEASE) >= 0 && strverscmp(installed, outbox_version()) <= 0;
}

void
outbox_version_refuse(void)
{
	const char *installed = installed_version();

	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("library and SQL objects of outbox have different versions"),
			 errdetail("The library is of version %s, and the SQL objects are of version %s.", outbox_version(), installed),
			 errhint("To finish the update, %s. See docs/upgrading.md.", cure(installed))));
}

void
outbox_version_require(void)
{
	/* An update passes through the versions between. */
	if (creating_extension && CurrentExtensionObject == get_extension_oid(OUTBOX_EXTENSION, true))
		return;
	if (!outbox_version_is_usable())
		outbox_version_refuse();
}
