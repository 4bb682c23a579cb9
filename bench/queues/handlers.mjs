// node handlers.mjs QUEUE KIND SIZE: handles a queue until it is killed.
// The kinds are queue, released and batches, as effects.sh describes them.
import { Outbox } from 'pg-outbox-client-released'
import { pgAdapter } from 'pg-outbox-client-released/pg'
import { applyEffect, applyEffects, openOutbox, openPool } from './common.mjs'

const [queue, kind] = process.argv.slice(2)
const size = Number(process.argv[4])

if (kind === 'batches') {
	const handle = (messages, db) => applyEffects(db, messages.map(message => message.payload))

	openOutbox(openPool(8)).workInBatches(queue, handle, { eventTypes: ['placed'], batchSize: size })
} else {
	const outbox = openOutbox(openPool(size), kind === 'released' ? { Outbox, pgAdapter } : undefined)

	outbox.work(queue, { placed: (message, db) => applyEffect(db, message.payload) }, { concurrency: size })
}
