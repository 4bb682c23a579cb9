// node consumer.js [DURABLE]: adds up the revenue. It handles each event once, in the order of the stream.
// ../README.md says what happens after each kind of failure.
import { setTimeout as sleep } from 'node:timers/promises'
import { AckPolicy, JetStreamApiCodes, jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import pg from 'pg'

const STREAM = 'OUTBOX'
const DURABLE = process.argv[2] || 'node'
const INBOX = 'node'

// Put your own work here. It gets the new messages in order, runs in their transaction, and must throw if it fails.
// A loop with a statement for each message is just as correct, but slower.
async function handle(db, messages) {
	const totals = messages.map(message => message.json().total)
	await db.query('SELECT add_revenue($1, total) FROM unnest($2::numeric[]) AS total', [INBOX, totals])
}

function eventId(message) {
	const id = message.headers && message.headers.get('ce-id')
	if (!id) throw new Error(`message ${message.seq} has no ce-id`)
	return id
}

// Commits the entries in the inbox together with the effects of the new events.
async function commit(pool, batch) {
	const ids = batch.map(eventId)
	const db = await pool.connect()
	try {
		await db.query('BEGIN')
		const { rows } = await db.query('SELECT outbox.inbox_accept_many($1, $2) AS is_new', [INBOX, ids])
		const accepted = batch.filter((_, i) => rows[0].is_new[i])
		await handle(db, accepted)
		// If handle() has swallowed an SQL error, COMMIT rolls back without raising another.
		const { command } = await db.query('COMMIT')
		if (command !== 'COMMIT') throw new Error('the transaction was rolled back')
		console.log(`counted ${accepted.length}, seen before ${batch.length - accepted.length}`)
	} catch (error) {
		db.release(true) // Closing the connection rolls the transaction back.
		throw error
	}
	db.release()
}

// Commits the messages of a failed batch up to the one that fails, and names that one.
async function commitOneByOne(pool, batch) {
	for (const message of batch) {
		await commit(pool, [message]).catch(error => {
			throw new Error(`message ${message.seq}, event ${eventId(message)}: ${error.message}`)
		})
	}
}

// NATS delivers later messages while earlier ones are lost or with another process. A batch overtakes none of them
// if it has every delivery since the state "before", and every message that was unacknowledged in that state.
function isComplete(batch, before) {
	const next = before.delivered.consumer_seq + 1
	if (batch.some((message, i) => message.info.deliverySequence !== next + i)) return false
	if (before.num_ack_pending === 0) return true
	const distinct = new Set(batch.map(message => message.seq))
	return distinct.size === before.num_ack_pending && batch.every(message => message.redelivered)
}

// Fetches, commits and acknowledges one batch. After a failure, it asks NATS to deliver the batch again.
async function consumeBatch(consumer, pool) {
	const batch = []
	try {
		const before = await consumer.info()
		// Unacknowledged messages are a batch of their own. Ask only for what is there, as a fetch waits to be full.
		const size = before.num_ack_pending || Math.min(before.num_pending, before.config.max_ack_pending) || 1
		for await (const message of await consumer.fetch({ max_messages: size, expires: 1000 })) batch.push(message)
		if (batch.length === 0) return
		if (!isComplete(batch, before)) throw new Error('earlier messages may be missing')

		batch.sort((a, b) => a.seq - b.seq)
		await commit(pool, batch).catch(error => {
			console.error('the batch failed:', error.message)
			return commitOneByOne(pool, batch)
		})
		for (const message of batch.slice(0, -1)) message.ack()
		// Wait for the last acknowledgement, so that the next info() does not count this batch.
		await batch[batch.length - 1].ackAck()
	} catch (error) {
		console.error('will retry:', error.message)
		for (const message of batch) message.nak()
		// The pause is random, so that two instances do not keep splitting a batch.
		await sleep(Math.random() * 1000)
	}
}

// Creates the durable consumer if it is missing. An existing one keeps its settings, as others may rely on them.
async function openConsumer(nats) {
	const manager = await jetstreamManager(nats)
	const { config } = await manager.consumers.info(STREAM, DURABLE).catch(error => {
		if (error.code !== JetStreamApiCodes.ConsumerNotFound) throw error
		return manager.consumers.add(STREAM, {
			durable_name: DURABLE,
			filter_subject: 'outbox.order.>',
			ack_policy: AckPolicy.Explicit,
			max_ack_pending: 100, // This is also the size of a batch.
		})
	})
	if (config.ack_policy !== AckPolicy.Explicit || config.max_deliver > 0 || !(config.max_ack_pending > 0))
		throw new Error(`${DURABLE} needs explicit acknowledgements, a max_ack_pending and no max_deliver`)
	console.log(`reading batches of up to ${config.max_ack_pending}`)
	return manager.jetstream().consumers.get(STREAM, DURABLE)
}

async function main() {
	let stopping = false
	for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => (stopping = true))

	const pool = new pg.Pool({ max: 1 }) // It reads PGHOST, PGDATABASE and so on.
	// The pool replaces a lost connection. Without these listeners, the loss would end the process.
	const report = error => console.error('PostgreSQL:', error.message)
	pool.on('error', report)
	pool.on('connect', db => db.on('error', report))

	const nats = await connect({
		servers: process.env.NATS_URL || 'nats://127.0.0.1:4222',
		user: process.env.NATS_USER,
		pass: process.env.NATS_PASSWORD,
		inboxPrefix: `_INBOX_${DURABLE}`,
		maxReconnectAttempts: -1,
	})
	const consumer = await openConsumer(nats)
	while (!stopping) {
		if (nats.isClosed()) throw await nats.closed()
		await consumeBatch(consumer, pool)
	}
	await nats.close()
	await pool.end()
}

main()
