// Adds an event to the caller's transaction, and refuses it if there is none.
import { valueOf } from '../core/sql.js'
import type { Adapter } from '../driver/driver.js'
import { callingHandler, isMeantOutside } from './outside.js'

/** The mark lasts until the next statement only inside a transaction. */
const MARK = "SELECT set_config('outbox_client.enqueuing', 'on', true)"
const IF_MARKED = "WHERE current_setting('outbox_client.enqueuing', true) = 'on'"

const NO_TRANSACTION = 'enqueue() has got no transaction, so a rollback could not undo the event. ' +
	'Pass the transaction, or wrap the call in outsideTransaction() if you mean it'

/** Runs a SELECT that has no FROM, and returns its row. Outside a transaction, it evaluates and returns nothing. */
export async function selectIfInTransaction<Tx>(adapter: Adapter<Tx>, tx: Tx, statement: string, values: string[]) {
	// Only the server knows whether the application has sent a BEGIN of its own.
	await adapter.query(tx, MARK, [])
	return (await adapter.query(tx, `${statement} ${IF_MARKED}`, values))[0]
}

/** Sends the statement that calls `outbox.enqueue()`, and returns the event's id. */
export async function enqueue<Tx>(adapter: Adapter<Tx>, tx: Tx, statement: string, values: string[]): Promise<string> {
	if (isMeantOutside() || adapter.isOutsideTransaction?.(tx) === false) {
		return valueOf((await adapter.query(tx, statement, values))[0])
	}

	const row = await selectIfInTransaction(adapter, tx, statement, values)

	if (row) return valueOf(row)
	const error = new TypeError(NO_TRANSACTION)
	throw callingHandler()?.refuse(error) ?? error
}
