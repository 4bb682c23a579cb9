// What all handlers of the benchmark share.
import pg from 'pg'
import { Outbox } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'

export function openPool(concurrency) {
	// It reads PGHOST, PGDATABASE and so on. The spare connections are for fetching and for the peers' upkeep.
	const pool = new pg.Pool({ max: concurrency + 4, idleTimeoutMillis: 0 })
	const fail = error => {
		throw error
	}

	// A lost connection spoils the measurement, and graphile-worker asks for these listeners.
	return pool.on('error', fail).on('connect', db => db.on('error', fail))
}

// The library outlasts a failure, which would spoil the measurement.
export function openOutbox(pool, library = { Outbox, pgAdapter }, options = {}) {
	const fail = message => {
		console.error(message)
		process.exit(1)
	}

	return new library.Outbox(library.pgAdapter(pool), { logger: { warn: fail, error: fail }, ...options })
}

// This is the work of every handler. effects.sh says what the function does.
export function applyEffect(db, payload) {
	return db.query({ name: 'effect', text: "SELECT add_revenue('bench', $1)", values: [payload.total] })
}

// A batch has the same effects, in one statement as in examples/node/consumer.js.
export function applyEffects(db, payloads) {
	const totals = payloads.map(payload => payload.total)

	return db.query("SELECT add_revenue('bench', total) FROM unnest($1::numeric[]) AS total", [totals])
}

// It has the same round trips as a transaction of the library.
export async function withInbox(db, eventId, body) {
	const [, { rows }] = await db.query(`BEGIN; SELECT outbox.inbox_accept('bench', ${db.escapeLiteral(eventId)})`)
	if (rows[0].inbox_accept) await body()
	await db.query('COMMIT')
}
