// Handles a queue until the process is killed, with the round trips of clients/library-authors.md.
// It has no deadlines, guards, polls or pool checkouts, and an error ends it. Its latency is the floor for a library.
import { applyEffect, openPool } from './common.mjs'

const LISTEN_EVERY_MS = 10 * 1000
const SLOTS = 8

export async function workBare(queue) {
	const pool = openPool(SLOTS)
	const [listener, receiver, ...idle] = await Promise.all(Array.from({ length: SLOTS + 2 }, () => pool.connect()))
	let key = Date.now()
	let isReceiving = false
	let isWoken = false

	async function attempt(db, { event_id: eventId, payload }) {
		await db.query(`BEGIN; SELECT outbox.begin_attempt('${queue}', '{${eventId}}', ${key++}, NULL, false)`)
		await applyEffect(db, payload)
		await db.query('COMMIT')
		idle.push(db)
		// The commit may have made the next message of the aggregate due.
		await wake()
	}

	async function wake() {
		isWoken = true
		if (isReceiving) return
		isReceiving = true
		while (isWoken && idle.length > 0) {
			const text = `SELECT event_id, payload FROM outbox.receive('${queue}', $1, '30 s')`

			isWoken = false
			const { rows } = await receiver.query({ name: 'receive', text, values: [idle.length] })
			for (const message of rows) attempt(idle.pop(), message)
		}
		isReceiving = false
	}

	function listen() {
		return listener.query('SELECT outbox.listen($1, $2)', [queue, listener.processID])
	}

	listener.on('notification', wake)
	setInterval(listen, LISTEN_EVERY_MS)
	await listen()
	await wake()
}
