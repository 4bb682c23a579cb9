/*
 * consumer_claim.c
 *	  The database's side of a subscription's wait for its durable consumer.
 *
 * broker_consume_claim.c decides when the wait ends. What it needs to know across
 * connections and restarts is a row of outbox.subscription_claim.
 */
#include "consume/consumer_store.h"

#include "access/xlog.h"
#include "catalog/pg_type.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"

/* Reads what outbox.unsubscribe() has recorded of a queue's consumer. A source sends that with the position. */
static void
load_left_consumer(const Consumer *consumer, BrokerConsumeConfig *config)
{
	static SPIPlanPtr plan = NULL;
	Oid type = INT4OID;
	Datum value = Int32GetDatum(consumer->id);

	outbox_consumer_run_own(&plan, "SELECT l.delivery FROM outbox.subscription s"
								   " JOIN outbox.left_consumer l USING (stream, durable) WHERE s.id = $1",
							1, &type, &value);
	config->wants_own_past = true;
	config->left_at_delivery = SPI_processed > 0 ? DatumGetInt64(outbox_spi_value(0, 1)) : -1;
}

/* Adds a sidecar's source to the description. Returns false on a sidecar whose source has not answered yet. */
static bool
name_source(BrokerConsumeConfig *config)
{
	static SPIPlanPtr plan = NULL;

	outbox_consumer_run_own(&plan, "SELECT substring(b.progress ->> 'source' FROM '^[0-9a-f-]{36}$') FROM outbox.bridge_source b", 0, NULL, NULL);
	if (SPI_processed == 0)
		return true;
	if (outbox_spi_is_null(0, 1))
		return false;
	strlcat(config->description, BROKER_DESCRIPTION_SOURCE, sizeof(config->description));
	strlcat(config->description, outbox_spi_text(0, 1), sizeof(config->description));
	return true;
}

/* Returns false if the connection must wait, because a new subscription cannot yet tell whose spare it is. */
bool
outbox_consumer_claim_load(Consumer *consumer, BrokerConsumeConfig *config)
{
	static SPIPlanPtr plan = NULL;
	bool may_connect = true;
	Oid type = INT4OID;
	Datum value = Int32GetDatum(consumer->id);

	snprintf(config->description, sizeof(config->description), BROKER_DESCRIPTION_PREFIX "system " INT64_FORMAT ", database %u",
			 (int64) GetSystemIdentifier(), MyDatabaseId);
	if (consumer->kind == OUTBOX_FILLS_SOURCE)
		snprintf(config->description, sizeof(config->description), BROKER_DESCRIPTION_PREFIX "%s", consumer->source.owner);
	outbox_consumer_begin(consumer, false);
	outbox_consumer_run_own(&plan, "SELECT c.takes_over FROM outbox.subscription_claim c WHERE c.subscription = $1", 1, &type, &value);
	consumer->has_claim = SPI_processed > 0;
	config->takes_over = consumer->has_claim && DatumGetBool(outbox_spi_value(0, 1));
	config->seen_in_use = consumer->has_claim && !config->takes_over;
	if (consumer->kind == OUTBOX_FILLS_QUEUE)
		load_left_consumer(consumer, config);
	else if (consumer->kind == OUTBOX_CALLS_HANDLER)
		may_connect = name_source(config) || config->has_position || config->rewinds;
	outbox_consumer_commit();
	if (!may_connect)
		outbox_consumer_say(consumer, "waits for the first answer of the sidecar's source");
	return may_connect;
}

void
outbox_consumer_claim_wait(Consumer *consumer, const BrokerConsumeStatus *status)
{
	static SPIPlanPtr plan = NULL;

	if (status->seen_in_use && !consumer->has_claim)
	{
		outbox_consumer_run_alone(consumer, true, &plan, "INSERT INTO outbox.subscription_claim VALUES ($1, false) ON CONFLICT DO NOTHING");
		consumer->has_claim = true;
	}
	if (strncmp(consumer->self->last_error, status->waits_because, sizeof(consumer->self->last_error) - MAX_MULTIBYTE_CHAR_LEN) != 0)
		ereport(LOG,
				(errmsg("outbox consumer \"%s\" %s", consumer->name, status->waits_because),
				 errhint("After a restore or a move, this ends by itself. A new subscription needs another name, or outbox.take_over_consumer(). "
						 "See docs/failures.md, \"Consumer in use\".")));
	outbox_consumer_say(consumer, status->waits_because);
}

void
outbox_consumer_claim_end(Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;

	if (consumer->has_claim)
		outbox_consumer_run_alone(consumer, true, &plan, "DELETE FROM outbox.subscription_claim c WHERE c.subscription = $1");
	consumer->has_claim = false;
}
