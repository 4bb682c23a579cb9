import type { PGliteInterface, Transaction } from '@electric-sql/pglite'
import { withClient, type Adapter } from '../driver/driver.js'
import { callbackAdapter } from '../driver/transaction.js'

/** The adapter for PGlite without an ORM. PGlite has one connection, so a handler must use only its transaction. */
export function pgliteAdapter(db: Pick<PGliteInterface, 'transaction'>): Adapter<Transaction> {
	const adapter = callbackAdapter<Transaction>({
		isInProcess: true,
		inTransaction: work => db.transaction(work),
		query: async (tx, statement, values) => (await tx.query<object>(statement, values)).rows,
		isOutsideTransaction: tx => 'transaction' in tx,
	})

	return withClient(adapter, db)
}
