// The ways to handle a backlog that is already in a table. Each function stores the rows of the table "events" in its
// own way, and then calls handle(db, payload) for each, in a transaction that makes the effect happen once.
import { Logger, run, runMigrations } from 'graphile-worker'
import { PgBoss } from 'pg-boss'
import { Outbox } from 'pg-outbox-client-released'
import { pgAdapter } from 'pg-outbox-client-released/pg'
import { openOutbox, withInbox } from './common.mjs'

const EVENTS = 'SELECT n, event_id, aggregate, payload FROM events ORDER BY n'

function onEachConnection(pool, concurrency, loop) {
	return Promise.all(Array.from({ length: concurrency }, async () => loop(await pool.connect())))
}

// This is the baseline, whose messages come from memory.
async function inbox({ pool, concurrency, handle }) {
	const events = (await pool.query(EVENTS)).rows.values()

	await onEachConnection(pool, concurrency, async db => {
		for (const event of events) await withInbox(db, event.event_id, () => handle(db, event.payload))
	})
}

// The caller has let a subscription fill the queue.
function queue({ pool, concurrency, handle }, name, library) {
	openOutbox(pool, library).work(name, { placed: (message, db) => handle(db, message.payload) }, { concurrency })
}

function released(setup, name) {
	queue(setup, name, { Outbox, pgAdapter })
}

// It completes a job outside the handler's transaction, so it needs the inbox. Each fetch locks all free named queues,
// so it needs large batches, or aggregates that share a queue.
async function graphile({ pool, concurrency, handle }, queues, batch) {
	const logger = new Logger(() => (level, text) => level === 'error' && console.error(text))
	const task = (job, { withPgClient }) =>
		withPgClient(db => withInbox(db, job.event_id, () => handle(db, job.payload)))
	const worker = {
		concurrentJobs: concurrency,
		maxPoolSize: pool.options.max,
		pollInterval: 10,
		localQueue: { size: Number(batch) },
		completeJobBatchDelay: 0,
		failJobBatchDelay: 0,
	}

	await runMigrations({ pgPool: pool, logger })
	await pool.query(`
		SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(
			SELECT json_populate_record(NULL::graphile_worker.job_spec, json_build_object(
				'identifier', 'task', 'payload', to_json(e), 'queue_name', e.aggregate % $1,
				'run_at', to_timestamp(e.n)))
			FROM (${EVENTS}) e))`, [queues])
	await pool.query('VACUUM ANALYZE graphile_worker._private_jobs, graphile_worker._private_job_queues')
	await run({ pgPool: pool, logger, taskList: { task }, noHandleSignals: true, preset: { worker } })
}

async function fillBoss(pool) {
	const boss = await new PgBoss({ supervise: false, schedule: false }).start()
	const { rows } = await pool.query(EVENTS)

	await boss.createQueue('bench', { policy: 'key_strict_fifo' })
	// The jobs of one insert() have the same time, so their ids give the order.
	await boss.insert('bench', rows.map(event => ({
		id: event.n.toString(16).padStart(8, '0') + event.event_id.slice(8),
		singletonKey: String(event.aggregate),
		data: event.payload,
	})))
	await pool.query('VACUUM ANALYZE pgboss.job')
	return boss
}

// Each fetch reads the whole backlog, so it gets large batches. The next one is fetched while the handlers work.
async function boss({ pool, concurrency, handle }, batch) {
	const boss = await fillBoss(pool)
	const batchSize = Number(batch)
	const jobs = []
	let fetching = null

	function fetchJobs() {
		fetching = fetching || boss.fetch('bench', { batchSize }).then(fetched => {
			jobs.push(...fetched)
			fetching = null
		})
		return fetching
	}

	await onEachConnection(pool, concurrency, async db => {
		const inTransaction = { db: { executeSql: (text, values) => db.query(text, values) } }

		for (;;) {
			while (jobs.length === 0) await fetchJobs()
			const job = jobs.shift()
			if (jobs.length === Math.floor(batchSize / 4)) fetchJobs()
			await db.query('BEGIN')
			await handle(db, job.data)
			await boss.complete('bench', job.id, null, inTransaction)
			await db.query('COMMIT')
		}
	})
}

export const contestants = { inbox, queue, released, graphile, boss }
