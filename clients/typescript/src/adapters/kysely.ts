import { CompiledQuery, DummyDriver, Kysely, PostgresIntrospector } from 'kysely'
import type { DatabaseConnection, Dialect, KyselyPlugin, Transaction } from 'kysely'
import type { Session } from '../driver/connection.js'
import { withClient, withGuard, type Adapter } from '../driver/driver.js'
import type { Seal } from '../driver/seal.js'
import { callbackAdapter } from '../driver/transaction.js'
import { guardPool } from './outside/pg.js'
import { pgListener } from './pg/listener.js'
import { watchPool } from './pg/pool-watch.js'
import { outlastLostConnections, sizeOf, type PoolEvents } from './pg/pool.js'

function sealConnection(connection: DatabaseConnection, seal: Seal, session: Session): DatabaseConnection {
	const admit = (query: CompiledQuery) => ({ ...query, sql: seal.admit(query.sql) })

	return {
		async executeQuery<Row>(...[query, ...rest]: Parameters<DatabaseConnection['executeQuery']>) {
			const answer = connection.executeQuery<Row>(admit(query), ...rest)

			seal.noteSent(answer)
			return session.expect(answer)
		},
		streamQuery(query, ...rest) {
			seal.noteSent()
			return connection.streamQuery(admit(query), ...rest)
		},
		cancelQuery: connection.cancelQuery?.bind(connection),
		collectSessionInfo: connection.collectSessionInfo?.bind(connection),
		killSession: connection.killSession?.bind(connection),
	}
}

/** Kysely refuses a late query before its connection sees it. This plugin does so earlier, so that it is logged. */
function refusingLateQueries(seal: Seal): KyselyPlugin {
	return {
		transformQuery({ node }) {
			seal.checkOpen('')
			return node
		},
		transformResult: ({ result }) => Promise.resolve(result),
	}
}

/** Returns a Kysely with the plugins of `db`, which runs on this connection, and sends no BEGIN or COMMIT. */
function onConnection<DB>(db: Kysely<DB>, connection: DatabaseConnection, seal: Seal): Kysely<DB> {
	const executor = db.getExecutor()
	const dialect: Dialect = {
		createAdapter: () => executor.adapter,
		createDriver: () => Object.assign(new DummyDriver(), { acquireConnection: () => Promise.resolve(connection) }),
		createIntrospector: introspected => new PostgresIntrospector(introspected),
		createQueryCompiler: () => executor,
	}

	return new Kysely<DB>({ dialect, plugins: [...executor.plugins, refusingLateQueries(seal)] })
}

/** Kysely skips its ROLLBACK for some errors, so it never gets to see the handler's. */
async function inTransaction<DB, Result>(db: Kysely<DB>, work: (tx: Transaction<DB>) => Promise<Result>) {
	let failure: { error: unknown } | undefined

	function hide(error: unknown): never {
		failure = { error }
		throw new Error('the transaction has failed')
	}

	try {
		return await db.transaction().execute(tx => work(tx).catch(hide))
	} catch (error) {
		throw failure ? failure.error : error
	}
}

/**
 * The adapter for Kysely.
 *
 * @param pool - the `pg.Pool` of a `PostgresDialect`, or null for another dialect. Kysely does not listen to its
 * `error` events, so a lost connection would end the process. Nor does it close a connection that is silent.
 * Only with the pool can the adapter refuse a handler's writes through `db`.
 */
export function kyselyAdapter<DB>(db: Kysely<DB>, pool: PoolEvents | null): Adapter<Transaction<DB>> {
	if (pool) outlastLostConnections(pool)
	const adapter = callbackAdapter<Transaction<DB>>({
		poolSize: sizeOf(pool),
		isInProcess: db.getExecutor().adapter.supportsMultipleConnections === false,
		watch: pool ? watchPool(pool).watch : undefined,
		openListener: pool ? pgListener(pool) : undefined,
		isOutsideTransaction: tx => !tx.isTransaction,

		async query(tx, statement, values) {
			// A plugin could parse a payload and rename its keys.
			const { rows } = await tx.withoutPlugins().executeQuery<object>(CompiledQuery.raw(statement, values))

			return rows
		},

		inTransaction: (work, session, seal) =>
			inTransaction(db, async tx => {
				if (!seal) return work(tx)
				const connection = await tx.getExecutor().provideConnection(own => Promise.resolve(own))

				return onConnection(db, sealConnection(connection, seal, session), seal).transaction().execute(work)
			}),
	})

	return withGuard(withClient(adapter, db), () => guardPool(pool))
}
