// What the adapters need from a pool of connections.
import { valueOf } from '../../core/sql.js'

/** The part of a `pg.Pool` that reports lost connections. */
export interface PoolEvents {
	on(event: 'error', listener: () => void): unknown
	on(event: 'acquire', listener: (client: { on(event: 'error', listener: () => void): unknown }) => void): unknown
}

/** Returns the size of a pool of node-postgres or postgres.js. */
export function sizeOf(pool: unknown): number | undefined {
	return Number((pool as { options?: { max?: unknown } } | null)?.options?.max) || undefined
}

const guarded = new WeakSet<object>()

function ignoreErrors(emitter: { on(event: 'error', listener: () => void): unknown }): void {
	if (!guarded.has(emitter)) emitter.on('error', () => {})
	guarded.add(emitter)
}

/**
 * Keeps a lost connection from ending the process. The pool emits "error" for an idle connection, and a connection
 * in use emits it itself. Node.js throws such an event if nobody listens. The next query reports the loss anyway.
 */
export function outlastLostConnections(pool: PoolEvents): void {
	if (!guarded.has(pool)) pool.on('acquire', ignoreErrors)
	ignoreErrors(pool)
}

/** The part of a client of node-postgres that is used. */
export interface PgClient {
	query(...parameters: unknown[]): unknown
	on(event: 'error', listener: (error: unknown) => void): unknown
	removeListener(event: 'error', listener: (error: unknown) => void): unknown
	end(): unknown
	/** The native client lacks it. */
	connection?: {
		on(event: 'commandComplete', listener: (message: { text: string }) => void): unknown
		removeListener(event: 'commandComplete', listener: (message: { text: string }) => void): unknown
		stream?: { destroy(): unknown }
	}
}

/** Closes a connection without waiting for the server. Its statements fail, and its pool drops it at the release. */
export function destroy(client: PgClient): true {
	void client.end()
	client.connection?.stream?.destroy()
	return true
}

/** Returns true if the client surely has a session of its own. A pooler gives its clients process ids of its own. */
export async function isDirect(client: { query(text: string): unknown; processID?: unknown }): Promise<boolean> {
	// The native client lacks the id.
	if (typeof client.processID !== 'number') return false
	const { rows } = (await client.query('SELECT pg_backend_pid()::text')) as { rows: object[] }

	return valueOf(rows[0]) === String(client.processID)
}

/** Returns the SQL of the first argument of query(). */
export function textOf(query: unknown): string {
	const text = typeof query === 'string' ? query : (query as { text?: unknown } | null)?.text

	return typeof text === 'string' ? text : ''
}

/** Returns true for a pool of node-postgres, and for one of its clients that is in no transaction. */
export function isPoolOrIdle(client: object): boolean {
	return 'idleCount' in client || (client as { getTransactionStatus?(): unknown }).getTransactionStatus?.() === 'I'
}
