// The part of the adapter for postgres.js that Drizzle shares. It must not import that package, which can be missing.
import type postgres from 'postgres'
import { Connection, type Session } from '../../driver/connection.js'
import type { Adapter } from '../../driver/driver.js'
import type { Seal } from '../../driver/seal.js'
import { callbackAdapter, READ_COMMITTED } from '../../driver/transaction.js'
import { sizeOf } from '../pg/pool.js'
import { sealPostgres } from './transaction.js'

export function pooledAdapter<Types extends Record<string, unknown>>(
	sql: postgres.Sql<Types>,
): Adapter<postgres.TransactionSql<Types>> {
	type Tx = postgres.TransactionSql<Types>

	const adapter = callbackAdapter<Tx>({
		poolSize: sizeOf(sql),
		query: async (tx, statement, values) => await tx.unsafe(statement, values),
		isOutsideTransaction: tx => !('savepoint' in tx),
		inTransaction: <Result>(work: (tx: Tx) => Promise<Result>, session: Session, seal?: Seal) =>
			sql.begin(tx => work(sealPostgres(tx, session, seal))) as Promise<Result>,
	})

	return {
		...adapter,

		// Unlike the BEGIN of sql.begin(), a statement on a reserved connection can be canceled.
		async queryAlone(statement, session = new Connection()) {
			const reserved = await sql.reserve()

			try {
				sealPostgres(reserved, session)
				const results = await reserved.unsafe<object[][]>(`${READ_COMMITTED}; ${statement}`)

				return results[1]!
			} finally {
				reserved.release()
			}
		},
	}
}
