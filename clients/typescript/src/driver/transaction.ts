// Runs a handler's transaction through a client's callback, or as a savepoint of a test's transaction.
import { valueOf } from '../core/sql.js'
import { Connection, type Session } from './connection.js'
import type { Adapter } from './driver.js'
import { CHECK, Seal } from './seal.js'

export const READ_COMMITTED = 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED'

/** A client that commits or rolls back around a callback, and refuses statements afterwards. */
export interface CallbackClient<Tx> extends Omit<Adapter<Tx>, 'queryAlone' | 'transaction'> {
	/** If there is a seal, the statements of `tx` should pass it. */
	inTransaction<Result>(work: (tx: Tx) => Promise<Result>, session: Session, seal?: Seal): Promise<Result>
	/** Runs a transaction so that the session finds its connection. */
	watch?<Result>(session: Session, transaction: () => Promise<Result>): Promise<Result>
}

export function callbackAdapter<Tx>(client: CallbackClient<Tx>): Adapter<Tx> {
	function begin<Result>(first: string, work: (tx: Tx) => Promise<Result>, session: Session, seal?: Seal) {
		const run = () => client.inTransaction(tx => client.query(tx, first, []).then(() => work(tx)), session, seal)

		return client.watch ? client.watch(session, run) : run()
	}

	return {
		poolSize: client.poolSize,
		isInProcess: client.isInProcess,
		openListener: client.openListener,
		query: (...parameters) => client.query(...parameters),
		isOutsideTransaction: tx => client.isOutsideTransaction?.(tx) ?? false,

		queryAlone: (statement, session = new Connection()) =>
			begin(READ_COMMITTED, tx => client.query(tx, statement, []), session),

		transaction(firstStatement, work, session = new Connection()) {
			const seal = new Seal(session)

			async function workAndCheck(tx: Tx): Promise<void> {
				await work(tx).finally(() => seal.close())
				seal.checkNotRolledBack()
				void session.expect(committed)
				if (!seal.isSurelySound) await client.query(tx, CHECK, [])
			}
			const committed = begin(firstStatement, workAndCheck, session, seal)

			return committed
		},
	}
}

/** Makes an adapter for a test that is wrapped in the transaction `tx`. Savepoints replace the transactions. */
export function savepointAdapter<Tx>(adapter: Adapter<Tx>, tx: Tx): Adapter<Tx> {
	const run = (statement: string) => adapter.query(tx, statement, [])

	return {
		query: (...parameters) => adapter.query(...parameters),
		async queryAlone(statement) {
			const [lockTimeout] = await run("SELECT current_setting('lock_timeout')")

			await run('SET LOCAL outbox.queue_testing = on')
			const rows = await run(statement)
			await adapter.query(tx, "SELECT set_config('lock_timeout', $1, true)", [valueOf(lockTimeout)])
			return rows
		},
		async transaction(firstStatement, work) {
			await run('SAVEPOINT outbox_handler')
			try {
				await run(firstStatement)
				await work(tx)
				await run('RELEASE outbox_handler')
			} catch (error) {
				await run('ROLLBACK TO outbox_handler')
				await run('RELEASE outbox_handler')
				throw error
			}
		},
	}
}
