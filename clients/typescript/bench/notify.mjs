// node notify.mjs QUEUE with|without: an application commits notifications to itself for a second, with or without a
// session that listens for the queue. It prints the mean time of such a transaction, in milliseconds.
import { once } from 'node:events'
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'

const [queue, listener] = process.argv.slice(2)

async function connect() {
	const db = new pg.Client()

	await db.connect()
	return db
}

// The first notification shows that the queue is being filled, and that the filling has seen the listener.
async function listenForQueue() {
	const db = await connect()
	const notified = once(db, 'notification')

	await db.query('SELECT outbox.listen($1, $2)', [queue, db.processID])
	if (!(await Promise.race([notified, sleep(10000)]))) throw new Error(`queue ${queue} sends no notification`)
}

async function timeCommits(db, seconds) {
	const end = performance.now() + 1000 * seconds
	let commits = 0
	let ms = 0

	while (performance.now() < end) {
		const start = performance.now()

		await db.query('BEGIN; INSERT INTO notes VALUES (now()); NOTIFY application; COMMIT')
		ms += performance.now() - start
		commits++
		await sleep(1)
	}
	return ms / commits
}

async function main() {
	const [reader, writer] = await Promise.all([connect(), connect()])

	await reader.query('LISTEN application')
	if (listener === 'with') await listenForQueue()
	await timeCommits(writer, 0.1)
	console.log((await timeCommits(writer, 1)).toFixed(3))
	process.exit()
}

main()
