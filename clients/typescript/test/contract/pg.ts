import pg from 'pg'
import { pgAdapter } from 'pg-outbox-client/pg'
import { client, poolOptions, type Client, type Setup } from './client.ts'

const INSERT = 'INSERT INTO effects (queue, aggregate, event, attempt, name) VALUES ($1, $2, $3, $4, $5)'

export function connect(setup: Setup): Client {
	const pool = new pg.Pool(poolOptions(setup))

	return client(pgAdapter(pool), {
		root: pool,
		async transaction(work) {
			const tx = await pool.connect()

			try {
				await tx.query('BEGIN')
				await work(tx)
				await tx.query('COMMIT')
			} finally {
				tx.release(true)
			}
		},
		write: (tx, { queue, aggregate, event, attempt, name }) =>
			tx.query(INSERT, [queue, aggregate, event, attempt, name]),
		sql: (tx, text) => tx.query(text),
		reconnect: tx => tx.connect(),
	})
}
