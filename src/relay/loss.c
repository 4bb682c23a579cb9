/*
 * loss.c
 *	  Keeps each stream's mark in the database, and records the losses that it shows.
 *
 * broker_mark.c moves a destination's mark and notices a loss. The mark is written
 * to outbox.stream_mark at the pace of the watermark. Each ledger row repeats its
 * sequence, so a crash leaves no published event that the mark doesn't cover.
 *
 * Each loss begins a new life of the stream, and sequences compare only within one
 * life. The table takes nothing from a relay that is still in an earlier life. That
 * relay loads the new mark instead, so several relays report a loss only once.
 *
 * A former stream is one that neither outbox.stream nor a route names any more. A relay
 * goes on checking it while the log has its events, but sends it nothing.
 */
#include "relay/loss.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "pgstat.h"
#include "utils/builtins.h"

#include "relay/store.h"
#include "runtime/wishes.h"

static int64
column(int number)
{
	return DatumGetInt64(outbox_spi_value(0, number));
}

/* Inside SPI. */
static void
load_mark(OutboxDestination *destination, bool with_ledger)
{
	Oid types[] = {TEXTOID, BOOLOID};
	Datum values[] = {CStringGetTextDatum(destination->stream), BoolGetDatum(with_ledger)};
	BrokerMark *mark = &destination->mark;
	BrokerMark stored;

	outbox_spi_run("SELECT *, outbox.stream_is_paused($1)::integer::bigint, EXISTS (SELECT FROM outbox.stream_loss l WHERE l.stream = $1)::integer::bigint,"
				   " coalesce((SELECT m.had_consumers IS TRUE FROM outbox.stream_mark m WHERE m.stream = $1),"
				   "          EXISTS (SELECT FROM outbox.stream_first_look f WHERE f.stream = $1 AND f.had_consumers))::integer::bigint"
				   " FROM outbox.load_mark($1, $2)",
				   lengthof(types), types, values);
	stored = (BrokerMark) {.sequence = column(2), .named.sequence = column(3), .witness = {column(5), column(6), column(7), column(13) != 0}, .refilled = column(8) != 0, .absent = column(10) != 0};
	strlcpy(stored.named.id, outbox_spi_text(0, 4), sizeof(stored.named.id));
	destination->paused = column(11) != 0;
	if (!destination->saved.loaded || destination->saved.life != column(1))
	{
		destination->saved = (OutboxSavedMark) {true, column(1), stored};
		*mark = stored;
		mark->sequence = column(9);
		if (destination->broker != NULL)
			broker_mark_replaced(destination->broker);
	}
	else if (mark->loss[0] == '\0' && destination->broker != NULL)
	{
		broker_mark_raise(destination->broker, column(9));
		/* The relay that noted an absence may not be there to see its end. */
		if (stored.absent != destination->saved.mark.absent)
			mark->absent = destination->saved.mark.absent = stored.absent;
		if (stored.refilled && !destination->saved.mark.refilled)
		{
			mark->refilled = destination->saved.mark.refilled = true;
			broker_mark_replaced(destination->broker);
		}
	}
	mark->alarmed = column(12) != 0 || mark->loss[0] != '\0';
}

/* Inside SPI. Streams in use come first if there is no room for all. A relay whose former streams have changed must end. */
static void
load_former_streams(OutboxRelay *relay)
{
	bool is_starting = !relay->destinations[0].saved.loaded;
	int count;

	if (!is_starting && relay->former_count == 0)
		return;
	outbox_spi_run("SELECT * FROM outbox.former_streams()", 0, NULL, NULL);
	count = (int) Min(SPI_processed, lengthof(relay->destinations) - relay->destination_count);
	if (is_starting)
		relay->former_count = count;
	relay->rerouted |= count != relay->former_count;
	for (int i = 0; i < count && is_starting; i++)
		strlcpy(relay->destinations[relay->destination_count + i].stream, outbox_spi_text(i, 1), OUTBOX_TEXT_SIZE);
}

void
outbox_loss_load(OutboxRelay *relay, bool with_ledger)
{
	outbox_store_begin(relay);
	outbox_spi_connect();
	load_former_streams(relay);
	for (int i = 0; i < outbox_relay_connections(relay); i++)
		load_mark(&relay->destinations[i], with_ledger);
	SPI_finish();
	outbox_store_end(relay);
}

/* Inside SPI. Returns false if the table is in a later life. */
static bool
write_mark(const OutboxDestination *destination)
{
	const BrokerMark *mark = &destination->mark;
	Oid types[] = {TEXTOID, INT8OID, INT8OID, INT8OID, TEXTOID, INT8OID, INT8OID, INT8OID, BOOLOID, TEXTOID, BOOLOID, BOOLOID};
	Datum values[] = {CStringGetTextDatum(destination->stream), Int64GetDatum(destination->saved.life), Int64GetDatum(mark->sequence),
					  Int64GetDatum(mark->named.sequence), CStringGetTextDatum(mark->named.id), Int64GetDatum(mark->witness.sequence),
					  Int64GetDatum(mark->witness.stored_ns), Int64GetDatum(mark->witness.created_ns),
					  BoolGetDatum(destination->saved.mark.refilled && !mark->refilled), CStringGetTextDatum(mark->loss),
					  BoolGetDatum(destination->saved.mark.absent), BoolGetDatum(mark->absent)};

	outbox_spi_run("SELECT outbox.save_mark($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)", lengthof(types), types, values);
	return DatumGetBool(outbox_spi_value(0, 1));
}

/* Inside SPI, after write_mark(). A relay writes this only when it has seen a change, because another one may have looked later. */
static void
write_consumers(const OutboxDestination *destination)
{
	Oid types[] = {TEXTOID, BOOLOID};
	Datum values[] = {CStringGetTextDatum(destination->stream), BoolGetDatum(destination->mark.witness.had_consumers)};

	outbox_spi_run("UPDATE outbox.stream_mark SET had_consumers = $2 WHERE stream = $1", lengthof(types), types, values);
	if (SPI_processed == 0)
		outbox_spi_run("UPDATE outbox.stream_first_look SET had_consumers = $2 WHERE stream = $1", lengthof(types), types, values);
}

static void
save_mark(OutboxRelay *relay, OutboxDestination *destination)
{
	BrokerMark *mark = &destination->mark;
	bool has_lost = mark->loss[0] != '\0';
	bool written;

	outbox_store_begin(relay);
	outbox_spi_connect();
	written = write_mark(destination);
	if (written && mark->witness.had_consumers != destination->saved.mark.witness.had_consumers)
		write_consumers(destination);
	if (written)
		destination->saved = (OutboxSavedMark) {true, destination->saved.life + has_lost, *mark};
	else
		load_mark(destination, false);
	/* New acknowledgements cover the traces of a loss, so a crash must not take its record back. */
	if (written && has_lost)
	{
		ForceSyncCommit();
		outbox_wish(OUTBOX_WISH_RELAYS);
	}
	SPI_finish();
	outbox_store_end(relay);
	pgstat_report_stat(true);
	if (written && has_lost)
		ereport(WARNING,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("stream \"%s\" may have lost events: %s", destination->stream, mark->loss),
				 errdetail("Retention keeps its events until they are verified."),
				 errhint("outbox.health() has the call that repairs it. See docs/failures.md, \"Stream lost events\".")));
	mark->loss[0] = '\0';
}

void
outbox_loss_record(OutboxRelay *relay, bool with_sequences)
{
	for (int i = 0; i < outbox_relay_connections(relay); i++)
	{
		OutboxDestination *destination = &relay->destinations[i];
		const BrokerMark *mark = &destination->mark;
		const BrokerMark *saved = &destination->saved.mark;

		if (mark->loss[0] != '\0' || (mark->witness.sequence != 0) != (saved->witness.sequence != 0) || mark->witness.created_ns != saved->witness.created_ns ||
			mark->witness.had_consumers != saved->witness.had_consumers ||
			mark->refilled != saved->refilled || mark->absent != saved->absent || (with_sequences && mark->sequence != saved->sequence))
			save_mark(relay, destination);
	}
}
