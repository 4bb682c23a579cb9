// A handler's transaction on postgres.js, which Drizzle can also run on.
//
// postgres.js refuses statements after the end of a transaction, but not the SQL text COMMIT. A query can also be a
// mere fragment of another, so the seal looks at it only when it runs. That needs fields which are not public.
import type { Session } from '../../driver/connection.js'
import type { Seal } from '../../driver/seal.js'

interface Query {
	text: string
	strings: string[]
	args: unknown[]
	built: unknown
	/** The queries of a batch. */
	parts?: Query[]
	cursorFn?: unknown
	streaming?: boolean
	/** Sends the query. */
	handler: (query: Query) => void
	reject(error: unknown): void
	watch(): Promise<unknown>
}

type Call = (...parameters: unknown[]) => unknown

type PostgresTransaction = Call &
	Record<'unsafe' | 'batch' | 'savepoint' | 'begin' | 'rollback', Call> & { cancel(): Promise<unknown> }

function admit(query: Query, seal: Seal): void {
	const text = seal.admit(query.text)

	if (text !== query.text) Object.assign(query, { strings: [text], args: [], built: null })
}

function sealQuery(made: unknown, seal: Seal, session: Session): unknown {
	if (!(made instanceof Promise)) return made
	const send = (made as unknown as Query).handler

	// A query that join() makes from this one shares its handler.
	function handler(query: Query): void {
		try {
			for (const part of query.parts ?? [query]) admit(part, seal)
		} catch (error) {
			return query.reject(error)
		}
		// A cursor or a stream waits for the handler, too.
		seal.noteSent(query.cursorFn || query.streaming ? undefined : session.expect(query.watch()))
		send(query)
	}
	return Object.assign(made, { handler: Object.assign(handler, send) })
}

function sealScope(tx: PostgresTransaction, seal: Seal, session: Session): PostgresTransaction {
	const sealed = (work: Call) => (inner: PostgresTransaction) => work(sealScope(inner, seal, session))
	const sealCallback = (each: unknown) => (typeof each === 'function' ? sealed(each as Call) : each)
	const making = (make: Call): Call => (...parameters) => sealQuery(make(...parameters), seal, session)
	const nesting = (nest: Call): Call => (...parameters) => nest(...parameters.map(sealCallback))

	return Object.assign(making(tx), tx, {
		unsafe: making(tx.unsafe),
		batch: making(tx.batch),
		savepoint: nesting(tx.savepoint),
		begin: nesting(tx.begin),
		// After this call, sql.begin() would resolve without a commit. So it must be followed by the check.
		rollback() {
			if (seal.hasJustCommitted) return Promise.resolve()
			seal.noteSent()
			return tx.rollback()
		},
	})
}

/** Returns the transaction as the handler gets it. postgres.js closes a connection that ignores a cancel request. */
export function sealPostgres<Tx>(given: Tx, session: Session, seal?: Seal): Tx {
	const tx = given as PostgresTransaction

	session.closeWith(() => {
		tx.cancel().catch(() => {})
		return true
	})
	return seal ? (sealScope(tx, seal, session) as Tx) : given
}
