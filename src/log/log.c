/*
 * log.c
 *	  The hash of an aggregate, by which the log knows it.
 */
#include "log/log.h"

#include "common/hashfn.h"
#include "fmgr.h"
#if PG_VERSION_NUM >= 160000
#include "varatt.h"
#endif

/* Part of the stored format: agg_key of rows in the log was made with it. */
#define HASH_SEED_AGGREGATE UINT64CONST(0x6F7574626F782D61)

#define HASH_SEED_EVENT_ID UINT64CONST(0x6F7574626F782D65)

PG_FUNCTION_INFO_V1(outbox_aggregate_hash);

uint64
outbox_log_aggregate_hash(const char *type, int type_len, const char *id, int id_len)
{
	uint64		of_type = hash_bytes_extended((const unsigned char *) type, type_len, HASH_SEED_AGGREGATE);

	return hash_bytes_extended((const unsigned char *) id, id_len, of_type) & LOG_HASH_MASK;
}

/* The key under which an event_id of the caller's is locked. */
uint64
outbox_log_event_id_key(const pg_uuid_t *event_id)
{
	return hash_bytes_extended(event_id->data, UUID_LEN, HASH_SEED_EVENT_ID);
}

/* The hash of an aggregate, of LOG_HASH_BITS. */
uint64
outbox_append_hash(const char *aggregate_type, const char *aggregate_id)
{
	return outbox_log_aggregate_hash(aggregate_type, strlen(aggregate_type), aggregate_id, strlen(aggregate_id));
}

/* outbox.aggregate_hash(aggregate_type text, aggregate_id text) RETURNS bigint */
Datum
outbox_aggregate_hash(PG_FUNCTION_ARGS)
{
	text	   *type = PG_GETARG_TEXT_PP(0);
	text	   *id = PG_GETARG_TEXT_PP(1);

	PG_RETURN_INT64((int64) outbox_log_aggregate_hash(VARDATA_ANY(type), VARSIZE_ANY_EXHDR(type),
													  VARDATA_ANY(id), VARSIZE_ANY_EXHDR(id)));
}

/* For what was allocated outside of memory contexts, such as an event. */
void
outbox_out_of_memory(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_OUT_OF_MEMORY),
			 errmsg("out of memory")));
}
