// What the tests need from a client, and node-postgres as the first one. The others take seconds to load.
import pg from 'pg'
import type { Adapter } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'

export interface Client<Tx = unknown> {
	adapter: Adapter<Tx>
	/** The pool or the root client. */
	root?: unknown
	/** Runs a transaction as an application would. */
	transaction(work: (tx: Tx) => Promise<unknown>): Promise<unknown>
	/** Inserts a row into the table "effects". */
	write(tx: Tx, name: string): Promise<unknown>
	/** Returns the same as a query that lacks its execute(), if the client needs that call. */
	build?(tx: Tx, name: string): unknown
	close(): Promise<unknown>
}

/** Checks a client's functions against the type of its adapter, and then hides that type from the suite. */
export function client<Tx>(adapter: Adapter<Tx>, rest: Omit<Client<NoInfer<Tx>>, 'adapter'>): Client {
	return { adapter, ...rest }
}

export function onPool(pool: pg.Pool): Client {
	return client(pgAdapter(pool), {
		root: pool,
		async transaction(work) {
			const tx = await pool.connect()

			try {
				await tx.query('BEGIN')
				await work(tx)
				await tx.query('COMMIT')
			} finally {
				await tx.query('ROLLBACK')
				tx.release()
			}
		},
		write: (tx, name) => tx.query('INSERT INTO effects (name) VALUES ($1)', [name]),
		close: () => pool.end(),
	})
}

export function onPg(url: string): Client {
	return onPool(new pg.Pool({ connectionString: url }))
}
