// Lets a handler only read through the root `sql` of postgres.js, which Drizzle can also run on.
//
// Nothing can replace the call of a function that the application holds. So this file wraps run() of the class of
// queries, and knows a query's connection by its handler. Those members are not public.
import { apart, handlerOn, type RunningHandler } from '../../executor/outside.js'
import { ReadOnlyConnection } from './read-only.js'

type Send = (query: Query) => void

interface Query extends PromiseLike<unknown> {
	text: string
	/** The queries of a batch. */
	parts?: Query[]
	handler: Send
	settled: boolean
	run(): void
	resolve(result: unknown): void
	reject(error: unknown): void
}

interface Sql {
	unsafe(text: string): Query
	file(...parameters: unknown[]): Query
}

type Reserved = Sql & { release(): void }
type Work = (tx: Sql) => unknown

interface Root extends Sql {
	reserve(): Promise<Reserved>
	begin(...parameters: [Work] | [string, Work]): Promise<unknown>
}

const FILE_OUTSIDE = 'a handler has called file() outside its transaction, so a retry could repeat a write. ' +
	"Use the handler's transaction, or wrap the call in outsideTransaction() if you mean it"

/** For the handler of a root or of a reserved connection: takes a query over, and returns whether it has. */
const interceptors = new WeakMap<Send, (query: Query) => boolean>()
const wrappedClasses = new WeakSet<object>()
const guardedRoots = new WeakSet<object>()

function intercept(sql: Sql, interceptor: (query: Query) => boolean): void {
	const sample = sql.unsafe('')
	const prototype = Object.getPrototypeOf(sample) as { run: (this: Query) => void }
	const { run } = prototype

	interceptors.set(sample.handler, interceptor)
	if (wrappedClasses.has(prototype)) return
	wrappedClasses.add(prototype)
	prototype.run = function () {
		if (!interceptors.get(this.handler)?.(this)) run.call(this)
	}
}

/** The query of a file has a handler of its own, which cannot be led to another connection. */
function refuseFiles(sql: Sql, root: Root): void {
	const file = sql.file.bind(sql)

	function refuse(query: Query): boolean {
		const handler = handlerOn(root)

		if (handler) query.reject(handler.refuse(new Error(FILE_OUTSIDE)))
		return handler !== undefined
	}

	sql.file = (...parameters) => {
		const query = file(...parameters)

		interceptors.set(query.handler, refuse)
		return query
	}
}

/** A reserved connection, on which a handler may only read. */
class Reservation {
	private readonly connection: ReadOnlyConnection
	/** Unlike the connection's own handler, this copy has no interceptor. */
	private readonly handler: Send
	private readonly giveBack: () => void

	constructor(private readonly reserved: Reserved) {
		const { handler } = reserved.unsafe('')

		this.handler = Object.assign((query: Query) => handler(query), handler)
		this.giveBack = reserved.release.bind(reserved)
		this.connection = new ReadOnlyConnection(text => this.control(text))
	}

	run(handler: RunningHandler | undefined, query: Query): void {
		const send = (explain: (error: unknown) => unknown) => this.send(query, explain)
		const sent = apart(async () => {
			for (const part of query.parts ?? [query]) handler?.checkSettings(part.text)
			await this.connection.run(handler, { text: '', send })
		})

		sent.catch(error => query.settled || query.reject(error))
	}

	/** postgres.js closes a connection that comes back inside a transaction. */
	release(): void {
		void apart(() => this.connection.finish().then(this.giveBack))
	}

	private control(text: string): Query {
		return Object.assign(this.reserved.unsafe(text), { handler: this.handler })
	}

	/** The promise of a query would not do, because that of a cursor never settles. */
	private send(query: Query, explain: (error: unknown) => unknown): Promise<unknown> {
		const own = { resolve: query.resolve.bind(query), reject: query.reject.bind(query) }

		if (query.settled) return Promise.resolve()
		return new Promise(done => {
			query.resolve = result => {
				own.resolve(result)
				done(result)
			}
			query.reject = error => {
				own.reject(explain(error))
				done(undefined)
			}
			query.handler = this.handler
			query.run()
		})
	}
}

function interceptQueries(sql: Root, reserve: Root['reserve']): void {
	async function runAlone(handler: RunningHandler, query: Query): Promise<void> {
		const reservation = new Reservation(await reserve())

		reservation.run(handler, query)
		reservation.release()
	}

	intercept(sql, query => {
		const handler = handlerOn(sql)

		handler?.expect(apart(() => runAlone(handler, query))).catch(error => query.reject(error))
		return handler !== undefined
	})
}

function interceptReservations(sql: Root, reserve: Root['reserve']): void {
	function lend(reserved: Reserved): void {
		const reservation = new Reservation(reserved)

		reserved.release = () => reservation.release()
		refuseFiles(reserved, sql)
		intercept(reserved, query => {
			reservation.run(handlerOn(sql), query)
			return true
		})
	}

	sql.reserve = () => {
		const reserved = apart(reserve)

		// This reaction precedes the caller's, and the caller keeps the promise's cancel().
		handlerOn(sql)?.expect(reserved).then(lend, () => {})
		return reserved
	}
}

function interceptTransactions(sql: Root): void {
	const begin = sql.begin.bind(sql)

	async function readOnly(handler: RunningHandler, tx: Sql, work: Work): Promise<unknown> {
		await tx.unsafe('SET TRANSACTION READ ONLY')
		try {
			const result = work(tx)

			return await (Array.isArray(result) ? Promise.all(result) : result)
		} catch (error) {
			throw handler.explain(error)
		}
	}

	sql.begin = (...parameters) => {
		const handler = handlerOn(sql)

		if (!handler) return begin(...parameters)
		const [mode, work] = parameters.length === 1 ? ['', ...parameters] : parameters

		return handler.expect(apart(() => begin(mode, tx => handler.enter(() => readOnly(handler, tx, work)))))
	}
}

/** Returns the roots to guard: `sql`, unless it is a mock. It can be called again. */
export function guardPostgres(sql: unknown): object[] {
	const root = sql as Root

	if (!('stats' in root)) return []
	if (!guardedRoots.has(root)) {
		const reserve = root.reserve.bind(root)

		guardedRoots.add(root)
		interceptQueries(root, reserve)
		interceptReservations(root, reserve)
		interceptTransactions(root)
		refuseFiles(root, root)
	}
	return [root]
}
