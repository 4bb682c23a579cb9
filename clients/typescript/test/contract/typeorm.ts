import { typeormAdapter } from 'pg-outbox-client/typeorm'
import { DataSource, EntitySchema } from 'typeorm'
import { client, type Client, type Effect, type Setup } from './client.ts'

const effects = new EntitySchema<Effect & { n?: string }>({
	name: 'effects',
	columns: {
		n: { type: 'bigint', primary: true, generated: true },
		queue: { type: 'text' },
		aggregate: { type: 'text' },
		event: { type: 'uuid' },
		attempt: { type: 'integer' },
		name: { type: 'text' },
	},
})

export async function connect({ host, port, database, user, password, poolSize }: Setup): Promise<Client> {
	const options = { host, port, database, username: user, password, poolSize }
	const db = await new DataSource({ type: 'postgres', ...options, entities: [effects] }).initialize()

	return client(typeormAdapter(db), {
		root: db.manager,
		transaction: work => db.transaction(work),
		write: (tx, effect) => tx.save(effects, effect),
		sql: (tx, text) => tx.query(text),
		commit: tx => tx.queryRunner!.commitTransaction(),
		rollback: tx => tx.queryRunner!.rollbackTransaction(),
		repository: (tx, work) => tx.transaction(work),
		reconnect: tx => tx.queryRunner!.connect(),
	})
}
