import type postgres from 'postgres'
import { listenerOfClient, withGuard, type Adapter, type ListenConnection, type OwnAdapter } from '../driver/driver.js'
import { guardPostgres } from './outside/postgres.js'
import { pooledAdapter } from './postgres/pooled.js'

const TOO_OLD = 'This postgres.js would let a handler go on outside its transaction. Install postgres 4.4 or newer.'

/** With these options and the application's others, postgres.js makes the connection of its own `sql.listen()`. */
const FOR_LISTENING = {
	max: 1,
	idle_timeout: null,
	max_lifetime: null,
	query_timeout: 0,
	unref_sockets: true,
	fetch_types: false,
	types: {},
	no_subscribe: true,
}

/** `sql.listen()` would not do, because its connection can run no other statement. */
function openListener(options: object, onnotify: (channel: string) => void, onclose: () => void): ListenConnection {
	const made = import('postgres').then(({ default: connect }) =>
		connect({ ...options, ...FOR_LISTENING, min: 0, parameters: {}, onnotify, onclose } as object))

	return {
		connect: async () => (await (await made).unsafe('SELECT 1')).state.pid,
		query: async statement => (await made).unsafe(statement),
		close: () => void made.then(own => own.end({ timeout: 0 })).catch(() => {}),
	}
}

/**
 * The adapter for postgres.js 4.4 or later. A transaction is what `sql.begin()` passes to its callback.
 * Version 3 would let a handler go on outside its transaction after a lost connection.
 */
export function postgresAdapter<Types extends Record<string, unknown>>(
	sql: postgres.Sql<Types>,
): Adapter<postgres.TransactionSql<Types>> {
	const adapter: OwnAdapter<postgres.TransactionSql<Types>> = {
		...pooledAdapter(sql),
		cannotHandle: 'largeObject' in sql && !('stats' in sql) ? TOO_OLD : undefined,
		// Without the application's options, as from a mock, postgres.js would connect to its default server.
		openListener: listenerOfClient(sql, (...listeners) =>
			sql.options?.host ? openListener(sql.options, ...listeners) : undefined),
	}

	return withGuard(adapter, () => guardPostgres(sql))
}
