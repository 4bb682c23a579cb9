// What the library needs from a database client.
import type { Session } from './connection.js'

/** Connects the library to a database client, whose transactions have the type `Tx`. */
export interface Adapter<Tx> {
	/** The most connections that the client opens, if it tells. */
	poolSize?: number | undefined
	/** Is true for a database in this process, such as PGlite. It has no connection that could die in silence. */
	isInProcess?: boolean | undefined
	/** Runs a statement in the transaction, and returns its rows. It has the parameters `$1`, `$2` and so on. */
	query(tx: Tx, statement: string, values: string[]): Promise<object[]>
	/** Runs a statement in a `READ COMMITTED` transaction of its own, and returns its rows. */
	queryAlone(statement: string, session?: Session): Promise<object[]>
	/** Runs `firstStatement` and then `work` in a new transaction. It rejects unless that has committed. */
	transaction(firstStatement: string, work: (tx: Tx) => Promise<void>, session?: Session): Promise<void>
	/** Returns false if `tx` surely is a transaction. Otherwise `enqueue()` asks the server, in one more round trip. */
	isOutsideTransaction?(tx: Tx): boolean
	/** Makes a connection outside the pool, on which workers are woken. Without one, they only poll. */
	openListener?: ((onNotification: (channel: string) => void, onLost: () => void) => ListenConnection | undefined)
		| undefined
}

/** What only the library's own adapters tell. */
export interface OwnAdapter<Tx> extends Adapter<Tx> {
	/** Why the adapter cannot keep a handler inside its transaction. A worker or a drain then does not start. */
	cannotHandle?: string | undefined
	/** What all adapters of the same root client share, even without a pool to listen with. */
	client?: object | undefined
	/** Makes the application's pool or root client refuse the writes of handlers, and returns what it has guarded. */
	guardRoots?(): object[]
}

export function withGuard<Tx>(adapter: Adapter<Tx>, guardRoots: () => object[]): OwnAdapter<Tx> {
	return Object.assign(adapter, { guardRoots })
}

/** Marks an adapter's openListener() with the client whose settings it uses. All adapters of that client share it. */
export function listenerOfClient(client: object, open: NonNullable<Adapter<never>['openListener']>): typeof open {
	return Object.assign(open, { client })
}

/** Returns what identifies the listener of an adapter. */
export function listenerKeyOf(adapter: Pick<Adapter<never>, 'openListener'>): object {
	return (adapter.openListener as { client?: object } | undefined)?.client ?? adapter
}

/** Two adapters lead to the same database if they share one of these objects. */
export function clientsOf<Tx>(adapter: OwnAdapter<Tx>): object[] {
	return [listenerKeyOf(adapter), adapter.client ?? adapter]
}

export function withClient<Tx>(adapter: Adapter<Tx>, client: object): OwnAdapter<Tx> {
	return Object.assign(adapter, { client })
}

/** A connection in autocommit that serves nothing else. */
export interface ListenConnection {
	/** Connects, and returns the process id that the driver has got at the start of the connection. */
	connect(): Promise<number>
	query(statement: string): Promise<object[]>
	/** Closes it without waiting for the server, even while it connects. */
	close(): void
}
