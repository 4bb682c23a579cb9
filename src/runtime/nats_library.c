/*
 * nats_library.c
 *	  Shows SQL which libnats the server has loaded.
 */
#include "postgres.h"

#include "funcapi.h"
#include "utils/builtins.h"

#include "publish/broker.h"

PG_FUNCTION_INFO_V1(outbox_nats_library);

/* outbox.nats_library() */
Datum
outbox_nats_library(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	uint32 version = broker_library_version();
	uint32 known = broker_library_known_up_to();
	Datum values[] = {
		CStringGetTextDatum(psprintf("%u.%u.%u", version >> 16, version >> 8 & 0xFF, version & 0xFF)),
		CStringGetTextDatum(psprintf("%u.%u", known >> 16, known >> 8 & 0xFF)),
		BoolGetDatum(version <= known),
	};
	bool nulls[lengthof(values)] = {false};

	InitMaterializedSRF(fcinfo, 0);
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	return (Datum) 0;
}
