/*
 * node consumer.mjs STREAM DURABLE BATCH COUNT: the consumer that bench/run subscribe compares a subscription with.
 * It writes up to BATCH messages in one prepared statement, and acknowledges them after the commit.
 * It ends after COUNT messages.
 */
import { connect } from '@nats-io/transport-node'
import { AckPolicy, jetstream, jetstreamManager } from '@nats-io/jetstream'
import pg from 'pg'

const WRITE = `
	INSERT INTO effects (event_id, aggregate_id, payload)
	SELECT m.event_id, m.aggregate_id, m.payload
	FROM unnest($2::uuid[], $3::text[], $4::jsonb[], outbox.inbox_accept_many($1, $2)) m (event_id, aggregate_id, payload, is_new)
	WHERE m.is_new`

const [stream, durable] = process.argv.slice(2)
const [batchSize, count] = process.argv.slice(4).map(Number)

async function main() {
	const db = new pg.Client()
	await db.connect()
	const nats = await connect({ servers: process.env.NATS_URL, noAsyncTraces: true })
	const manager = await jetstreamManager(nats)
	await manager.consumers.add(stream, { durable_name: durable, ack_policy: AckPolicy.Explicit })
	const consumer = await jetstream(nats).consumers.get(stream, durable)

	// Messages keep arriving while a batch is written, up to the server's limit of 1,000 unacknowledged ones.
	const arrived = []
	let wake = () => {}
	await consumer.consume({
		max_messages: 500,
		callback: message => {
			arrived.push(message)
			wake()
		},
	})

	for (let done = 0; done < count; ) {
		if (arrived.length === 0) await new Promise(resolve => (wake = resolve))
		const batch = arrived.splice(0, batchSize)
		const headers = name => batch.map(message => message.headers.get(name))
		await db.query({ name: 'write', text: WRITE, values: [durable, headers('ce-id'), headers('ce-subject'), batch.map(message => message.string())] })
		for (const message of batch) message.ack()
		done += batch.length
	}
	await nats.flush()
	await nats.close()
	await db.end()
}

main()
