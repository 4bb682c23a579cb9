// node handlers.mjs QUEUE KIND SIZE [VERSION]: handles a queue until it is killed.
// The kinds are queue, released and batches, as effects.sh describes them. VERSION is tree or release.
import { Outbox } from 'pg-outbox-client-released'
import { pgAdapter } from 'pg-outbox-client-released/pg'
import { applyEffect, applyEffects, openOutbox, openPool } from './common.mjs'

const [queue, kind] = process.argv.slice(2)
const size = Number(process.argv[4])
const library = kind === 'released' || process.argv[5] === 'release' ? { Outbox, pgAdapter } : undefined

if (kind === 'batches') {
	const handle = (messages, db) => applyEffects(db, messages.map(message => message.payload))

	openOutbox(openPool(8), library).workInBatches(queue, handle, { eventTypes: ['placed'], batchSize: size })
} else {
	const outbox = openOutbox(openPool(size), library)

	outbox.work(queue, { placed: (message, db) => applyEffect(db, message.payload) }, { concurrency: size })
}
