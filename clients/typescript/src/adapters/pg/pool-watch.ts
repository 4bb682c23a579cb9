// Finds the connection of a transaction in a pool of node-postgres, so that a silent one can be closed.
//
// Kysely and Prisma hide their connections, and TypeORM does until the transaction has begun. So each transaction
// starts in a turn of the event loop in which nothing else runs, and owns what the pool is asked for in that turn.
// AsyncLocalStorage would tell the same, but before Node.js 24 it slows down each await of the whole process.
import { types } from 'node:util'
import { inNextTurn } from '../../core/timers.js'
import { separateStatements, type Session } from '../../driver/connection.js'
import { destroy, type PgClient, type PoolEvents } from './pool.js'

type Callback = (error: unknown, client?: PgClient, ...rest: unknown[]) => void

/** A mock of a pool can lack connect(). */
interface Pool {
	on(event: string, listener: (...parameters: PgClient[]) => void): unknown
	connect?: (callback?: Callback) => Promise<PgClient> | undefined
}

class PoolWatch {
	private readonly observed = new WeakSet<PgClient>()
	/** The connections that are lent to the library's transactions. */
	private readonly owners = new Map<PgClient, Session>()
	/** The session whose transaction starts in this turn. */
	private starting: Session | undefined

	constructor(pool: Pool) {
		pool.on('acquire', client => this.owners.delete(client))
		pool.on('release', (_error, client) => this.owners.delete(client))
		this.observeRequests(pool)
	}

	/** Runs a transaction, and lets the session close its connection. */
	readonly watch = async <Result>(session: Session, transaction: () => Promise<Result>): Promise<Result> => {
		session.closeWith(() => this.close(session))
		await new Promise<void>(resolve => {
			// Node.js runs all ticks and all reactions of promises between two such callbacks, and nothing else.
			inNextTurn(() => {
				this.starting = session
				resolve()
			})
			inNextTurn(() => (this.starting = undefined))
		})
		return transaction()
	}

	private close(session: Session): boolean {
		const owned = [...this.owners.keys()].filter(client => this.owners.get(client) === session)

		owned.forEach(destroy)
		return owned.length > 0
	}

	private observeRequests(pool: Pool): void {
		const connect = pool.connect?.bind(pool)

		if (!connect) return
		pool.connect = callback => {
			const session = this.starting

			if (!session) return connect(callback)
			if (!callback) return connect()?.then(client => this.lend(client, session))
			return connect((error, client, ...rest) => callback(error, client && this.lend(client, session), ...rest))
		}
	}

	private lend(client: PgClient, session: Session): PgClient {
		this.owners.set(client, session)
		if (!this.observed.has(client)) this.observeStatements(client)
		return client
	}

	private observeStatements(client: PgClient): void {
		const query = client.query.bind(client)

		this.observed.add(client)
		client.query = (...parameters) => {
			const answer = query(...parameters)
			const session = this.owners.get(client)

			if (session && types.isPromise(answer)) separateStatements(session)?.add(answer)
			return answer
		}
	}
}

const watches = new WeakMap<PoolEvents, PoolWatch>()

export function watchPool(pool: PoolEvents): Pick<PoolWatch, 'watch'> {
	const watch = watches.get(pool) ?? new PoolWatch(pool)

	watches.set(pool, watch)
	return watch
}
