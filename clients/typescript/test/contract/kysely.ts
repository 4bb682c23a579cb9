import { Kysely, PostgresDialect, sql } from 'kysely'
import pg from 'pg'
import { kyselyAdapter } from 'pg-outbox-client/kysely'
import { client, poolOptions, type Client, type Effect, type Setup } from './client.ts'

export function connect(setup: Setup): Client {
	const pool = new pg.Pool(poolOptions(setup))
	const db = new Kysely<{ effects: Effect }>({ dialect: new PostgresDialect({ pool }) })

	return client(kyselyAdapter(db, pool), {
		root: db,
		transaction: work => db.transaction().execute(work),
		write: (tx, effect) => tx.insertInto('effects').values(effect).execute(),
		sql: (tx, text) => sql.raw(text).execute(tx),
	})
}
