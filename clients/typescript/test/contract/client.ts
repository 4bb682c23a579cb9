// What the program needs from a database client. Each other file of this folder provides it for one.
import type { Adapter } from 'pg-outbox-client'

/** The program's argument, which test/t/libraries/README.md describes. */
export interface Setup {
	client: string
	host: string
	port: number
	database: string
	user: string
	password: string
	pooler: boolean
	poolSize: number
	queue: string
	secondQueue?: string
	concurrency: number
	timeoutMs?: number
	pollMs?: number
	listen?: number | false
	batchSize?: number
	lenient?: boolean
	untraced?: boolean
	traceDriver?: boolean
	hooks?: boolean
	parcels?: boolean
	rival?: boolean
	probes?: boolean
	listEvents?: boolean
	gates: string
}

export interface Effect {
	queue: string
	aggregate: string
	event: string
	attempt: number
	name: string
}

/** Where a client lacks an optional call, the program sends the SQL text. */
export interface Client<Tx = unknown> {
	adapter: Adapter<Tx>
	/** What a careless caller passes in place of a transaction. */
	root: unknown
	/** Runs a transaction as an application would. */
	transaction(work: (tx: Tx) => Promise<void>): PromiseLike<unknown>
	write(tx: Tx, effect: Effect): PromiseLike<unknown>
	sql(tx: Tx, text: string): PromiseLike<unknown>
	commit?(tx: Tx): unknown
	rollback?(tx: Tx): unknown
	repository?(tx: Tx, work: (tx: Tx) => Promise<void>): PromiseLike<unknown>
	reconnect?(tx: Tx): PromiseLike<unknown>
}

/** Checks a client's functions against the type of its adapter, and then hides that type from the program. */
export function client<Tx>(adapter: Adapter<Tx>, rest: Omit<Client<NoInfer<Tx>>, 'adapter'>): Client {
	return { adapter, ...rest }
}

export function poolOptions({ host, port, database, user, password, poolSize }: Setup) {
	return { host, port, database, user, password, max: poolSize }
}
