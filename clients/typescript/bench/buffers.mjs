// node buffers.mjs QUEUE CONCURRENCY MESSAGES: handles so many messages, and prints the buffers that the queue's
// calls have used for each. The first quarter is not counted, because new sessions read the catalog.
import { applyEffect, openOutbox, openPool } from './common.mjs'

const BUFFERS = `
	SELECT round(sum(shared_blks_hit + shared_blks_read) / sum(calls) FILTER (WHERE query ~ 'outbox.begin_attempt'), 1) AS buffers
	FROM pg_stat_statements WHERE query ~ 'outbox.(receive|begin_attempt|give_back)'`

const queue = process.argv[2]
const [concurrency, messages] = process.argv.slice(3).map(Number)
let handled = 0

async function placed(message, db) {
	await applyEffect(db, message.payload)
	handled++
	if (handled === Math.ceil(messages / 4)) {
		await db.query('SELECT pg_stat_statements_reset()')
	} else if (handled === messages) {
		console.log((await db.query(BUFFERS)).rows[0].buffers)
		process.exit()
	}
}

const outbox = openOutbox(openPool(concurrency))

// A worker receives batches even for one handler, but drain() receives one message at a time.
if (concurrency === 1) outbox.drain(queue, { placed })
else outbox.work(queue, { placed }, { concurrency })
