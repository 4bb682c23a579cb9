import { postgresAdapter } from 'pg-outbox-client/postgres'
import postgres from 'postgres'
import { client, poolOptions, type Client, type Setup } from './client.ts'

export function connect(setup: Setup): Client {
	const sql = postgres({ ...poolOptions(setup), prepare: !setup.pooler })

	return client(postgresAdapter(sql), {
		root: sql,
		transaction: work => sql.begin(work),
		write: (tx, effect) => tx`INSERT INTO effects ${tx({ ...effect })}`,
		sql: (tx, text) => tx.unsafe(text),
		rollback: tx => tx.rollback(),
		repository: (tx, work) => tx.begin(work),
	})
}
