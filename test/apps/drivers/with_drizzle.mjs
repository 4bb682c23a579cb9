// Enqueues with the table of examples/drizzle.
import { sql, TransactionRollbackError } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import pg from 'pg'
import { events } from './outbox.mjs'

const pool = new pg.Pool()
const row = (n, eventType = 'kept') => ({ aggregateType: 'driver', aggregateId: 'drizzle', eventType, payload: { n } })

drizzle(pool).transaction(async tx => {
	await tx.insert(events).values({ ...row(1), headers: null, subject: null })
	await tx.insert(events).values([row(2), row(3)]).returning({ id: events.eventId })
	await tx.transaction(async nested => {
		await nested.insert(events).values(row(0, 'undone'))
		nested.rollback()
	}).catch(error => {
		if (!(error instanceof TransactionRollbackError)) throw error
	})
	await tx.transaction(nested => nested.insert(events).values(row(4)))
	await tx.execute(sql`SELECT outbox.enqueue('driver', ${'drizzle'}, 'kept', ${{ n: 5 }})`)
	await tx.execute(sql`SELECT outbox.enqueue('driver', ${9}, 'kept', ${JSON.stringify([1])})`)
}).finally(() => pool.end())
