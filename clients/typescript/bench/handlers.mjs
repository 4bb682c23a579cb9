// node handlers.mjs QUEUE KIND SIZE [VERSION]: handles a queue until it is killed. VERSION is tree or release.
// The kinds are queue, released and batches, as effects.sh describes them, hooked, which has an empty hook, and bare.
// A SIZE of 0 leaves the worker's options at their defaults, and tolerates warnings.
import { Outbox } from 'pg-outbox-client-released'
import { pgAdapter } from 'pg-outbox-client-released/pg'
import { workBare } from './bare.mjs'
import { applyEffect, applyEffects, openOutbox, openPool } from './common.mjs'

const [queue, kind] = process.argv.slice(2)
const size = Number(process.argv[4])
const library = kind === 'released' || process.argv[5] === 'release' ? { Outbox, pgAdapter } : undefined
const options = {}

if (kind === 'hooked') options.hooks = [(_events, _tx, next) => next()]
if (size === 0) options.logger = { warn: () => {}, error: console.error }

if (kind === 'bare') {
	workBare(queue)
} else if (kind === 'batches') {
	const handle = (messages, db) => applyEffects(db, messages.map(message => message.payload))
	const outbox = openOutbox(openPool(8), library, options)

	outbox.workInBatches(queue, handle, { eventTypes: ['placed'], batchSize: size || undefined })
} else {
	const handlers = { placed: (message, db) => applyEffect(db, message.payload) }

	openOutbox(openPool(size || 8), library, options).work(queue, handlers, { concurrency: size || undefined })
}
