// node producer.mjs ID TOTAL: places an order with Drizzle. The order and its event are committed together.
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import pg from 'pg'
import { events } from './outbox.mjs'
import { orders } from './schema.mjs'

const pool = new pg.Pool() // It connects by PGHOST, PGDATABASE and so on.
const db = drizzle(pool)

function place(id, total, trace) {
	return db.transaction(async tx => {
		// With true, the trace context ends with the transaction.
		await tx.execute(sql`SELECT set_config('outbox.traceparent', ${trace}, true)`)
		await tx.insert(orders).values({ id, total })
		const [event] = await tx.insert(events).values({
			aggregateType: 'order', aggregateId: String(id), eventType: 'placed',
			payload: { id, total: Number(total) }, headers: { 'ce-producer': 'drizzle' },
		}).returning()
		return event.eventId
	})
}

const [id, total] = process.argv.slice(2)
place(Number(id), total, process.env.TRACEPARENT || '')
	.then(eventId => console.log('placed order', id, 'with event', eventId))
	.catch(error => {
		console.error('no order, no event:', (error.cause || error).message)
		process.exitCode = 1
	})
	.finally(() => pool.end())
