// Lets a handler only read through a pool of node-postgres. Kysely, Drizzle and TypeORM take their connections there.
import { leavesSetting } from '../../driver/leftovers.js'
import { apart, handlerOn, hasContext } from '../../executor/outside.js'
import { destroy, textOf, type PgClient } from '../pg/pool.js'
import { ReadOnlyConnection, type Statement } from './read-only.js'

type Release = (error?: unknown) => void
type Client = PgClient & { release: Release; getTransactionStatus?(): unknown }
type Query = (...parameters: unknown[]) => unknown
type Callback = (error: unknown, ...results: unknown[]) => void

interface Pool {
	connect(callback?: (error: unknown, client?: Client, release?: Release) => void): Promise<Client> | undefined
}

const guardedPools = new WeakSet<object>()
/** The query() that each client had before it was first lent to a handler. */
const ownQueries = new WeakMap<Client, Query>()
/** What replaces it while the client is lent to one. */
const lentQueries = new WeakMap<Client, Query>()

function isFunction(value: unknown): value is Callback {
	return typeof value === 'function'
}

/** The replacement stays, because others may wrap it in turn. */
function interceptQueries(client: Client): Query {
	if (!ownQueries.has(client)) {
		const own = client.query.bind(client)

		ownQueries.set(client, own)
		client.query = (...parameters) => (lentQueries.get(client) ?? own)(...parameters)
	}
	return ownQueries.get(client)!
}

/** A client from its checkout by a handler until its release. */
class Loan {
	private readonly connection: ReadOnlyConnection
	private readonly send: Query
	private isReleased = false
	/** Such a client is closed at its release. A refusal would also hit the set-up of Kysely's onCreateConnection(). */
	private hasSetting = false

	constructor(
		private readonly pool: Pool,
		private readonly client: Client,
	) {
		this.send = interceptQueries(client)
		this.connection = new ReadOnlyConnection(
			text => this.send(text) as Promise<unknown>,
			() => client.getTransactionStatus?.() === 'T',
		)
	}

	begin(): void {
		const { client } = this
		const { release } = client

		lentQueries.set(client, (...parameters) => this.query(parameters))
		// A release can serve the next caller, or connect anew.
		client.release = error => apart(() => this.release(release, error))
	}

	private release(release: Release, error: unknown): void {
		if (this.isReleased) return
		this.isReleased = true
		lentQueries.delete(this.client)
		if (error) return release(error)
		void this.connection.finish().then(isIdle => release(!isIdle || this.hasSetting))
	}

	private run(query: unknown, statement: Statement<unknown>): Promise<unknown> {
		const handler = handlerOn(this.pool)

		if (handler && leavesSetting(textOf(query))) this.hasSetting = true
		return this.connection.run(handler, statement)
	}

	/** Like the client's, it takes a text, a configuration or a cursor, and returns a promise or calls back. */
	private query([query, ...rest]: unknown[]): unknown {
		const config = Object(query) as { submit?: unknown; callback?: unknown }

		if (config.submit) return this.submit(config, rest)
		const callback = [...rest, config.callback].find(isFunction)
		const plain = config.callback ? { ...config, callback: undefined } : query
		const send = async (explain: (error: unknown) => unknown) => {
			try {
				return await this.send(plain, ...rest.filter(each => !isFunction(each)))
			} catch (error) {
				throw explain(error)
			}
		}
		const answer = this.run(query, { text: textOf(query), send })

		if (!callback) return answer
		answer.then(result => process.nextTick(callback, null, result), error => process.nextTick(callback, error))
	}

	/** A cursor gets its answers by itself, and the client holds the next statement back until it is closed. */
	private submit(cursor: object, rest: unknown[]): object {
		let isSent = false
		const send = () => {
			isSent = true
			this.send(cursor, ...rest)
			return Promise.resolve()
		}

		this.run(cursor, { text: '', send }).catch(() => {
			// A closed client tells the cursor of the failure.
			destroy(this.client)
			if (!isSent) this.send(cursor, ...rest)
		})
		return cursor
	}
}

function interceptCheckouts(pool: Pool): void {
	const connect = pool.connect.bind(pool)

	async function lend(): Promise<Client> {
		const client = (await connect())!

		new Loan(pool, client).begin()
		return client
	}

	pool.connect = callback => {
		if (!hasContext()) return connect(callback)
		const lent = apart(lend)

		void handlerOn(pool)?.expect(lent)
		if (!callback) return lent
		// Unlike the pool, a promise calls back in the caller's context.
		lent.then(
			client => process.nextTick(callback, undefined, client, client.release),
			error => process.nextTick(callback, error, undefined, () => {}),
		)
	}
}

/** Returns the roots to guard: the pool, unless it is missing or a mock. It can be called again. */
export function guardPool(pool: unknown): object[] {
	if (!pool || typeof pool !== 'object' || !('idleCount' in pool && 'connect' in pool)) return []
	if (!guardedPools.has(pool)) interceptCheckouts(pool as Pool)
	guardedPools.add(pool)
	return [pool]
}
