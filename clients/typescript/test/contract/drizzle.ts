import { drizzle } from 'drizzle-orm/node-postgres'
import { integer, pgTable, text, uuid } from 'drizzle-orm/pg-core'
import pg from 'pg'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { client, poolOptions, type Client, type Setup } from './client.ts'

const columns = { queue: text(), aggregate: text(), event: uuid(), attempt: integer(), name: text() }
const effects = pgTable('effects', columns)

// Drizzle's rollback() only throws an error, so the program sends the SQL text.
export function connect(setup: Setup): Client {
	const db = drizzle(new pg.Pool(poolOptions(setup)))

	return client(drizzleAdapter(db), {
		root: db,
		transaction: work => db.transaction(work),
		write: (tx, effect) => tx.insert(effects).values(effect),
		sql: (tx, statement) => tx.execute(statement),
		repository: (tx, work) => tx.transaction(work),
	})
}
