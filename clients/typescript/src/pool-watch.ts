// Finds the connection of a transaction in a pool of node-postgres, so that a silent one can be closed.
//
// Kysely and Prisma hide their connections. But the pool shows each one when it lends it, and a comment in the
// transaction's first statement tells which one that has got.
import { destroy, textOf, type PgClient, type PoolEvents } from './pool.js'
import type { Session } from './session.js'

const MARK = /^\/\* outbox (\d+) \*\//
/** BEGIN does no work and waits for no lock, so a connection that has not answered it in this time is dead. */
const BEGIN_MS = 1500

class PoolWatch {
	private readonly observed = new WeakSet<PgClient>()
	/** The connections that are lent to the library's transactions, with their marks. */
	private readonly marks = new Map<PgClient, number>()
	/** The connections that have not answered a BEGIN, with the time at which it was sent. */
	private readonly beginning = new Map<PgClient, number>()
	private lastMark = 0

	constructor(pool: { on(event: string, listener: (...parameters: PgClient[]) => void): unknown }) {
		pool.on('acquire', client => this.observe(client))
		pool.on('release', (_error, client) => this.marks.delete(client))
	}

	/** Returns the statement with a new mark, and lets the session close the connection that sends it. */
	readonly mark = (statement: string, session: Session): string => {
		const mark = ++this.lastMark

		session.closeWith(() => this.close(mark))
		return `/* outbox ${mark} */ ${statement}`
	}

	private close(mark: number): boolean {
		const marked = [...this.marks].filter(([, each]) => each === mark)
		const silent = [...this.beginning].filter(([, sentAt]) => performance.now() - sentAt > BEGIN_MS)
		const toClose = marked.length > 0 ? marked : silent

		for (const [client] of toClose) destroy(client)
		return toClose.length > 0
	}

	private observe(client: PgClient): void {
		this.marks.delete(client)
		if (this.observed.has(client)) return
		const query = client.query.bind(client)

		this.observed.add(client)
		client.query = (...parameters) => {
			const result = query(...parameters)

			this.noteSent(client, textOf(parameters[0]), result)
			return result
		}
	}

	private noteSent(client: PgClient, text: string, result: unknown): void {
		const mark = MARK.exec(text)?.[1]

		if (mark) this.marks.set(client, Number(mark))
		if (/^begin$/i.test(text) && result instanceof Promise) {
			const onAnswer = () => this.beginning.delete(client)

			this.beginning.set(client, performance.now())
			result.then(onAnswer, onAnswer)
		}
	}
}

const watches = new WeakMap<PoolEvents, PoolWatch>()

export function watchPool(pool: PoolEvents): Pick<PoolWatch, 'mark'> {
	const watch = watches.get(pool) ?? new PoolWatch(pool)

	watches.set(pool, watch)
	return watch
}
