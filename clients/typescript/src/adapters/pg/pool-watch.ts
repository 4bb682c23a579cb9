// Finds the connection of a transaction in a pool of node-postgres, so that a silent one can be closed.
//
// Kysely and Prisma hide their connections, and TypeORM does until the transaction has begun. But the pool shows each
// one when it lends it, and the transaction has got the one that sends the first BEGIN of its asynchronous
// context.
import { AsyncLocalStorage } from 'node:async_hooks'
import type { Session } from '../../driver/connection.js'
import { destroy, textOf, type PgClient, type PoolEvents } from './pool.js'

/** A transaction's use of a connection. */
interface Loan {
	client?: PgClient
}

const currentLoan = new AsyncLocalStorage<Loan>()

class PoolWatch {
	private readonly observed = new WeakSet<PgClient>()
	/** The connections that are lent to the library's transactions. */
	private readonly loans = new Map<PgClient, Loan>()

	constructor(pool: { on(event: string, listener: (...parameters: PgClient[]) => void): unknown }) {
		pool.on('acquire', client => this.observe(client))
		pool.on('release', (_error, client) => this.loans.delete(client))
	}

	/** Runs a transaction, and lets the session close its connection. */
	readonly watch = <Result>(session: Session, transaction: () => Result): Result => {
		const loan: Loan = {}

		session.closeWith(() => this.close(loan))
		return currentLoan.run(loan, transaction)
	}

	private close(loan: Loan): boolean {
		return loan.client !== undefined && this.loans.get(loan.client) === loan && destroy(loan.client)
	}

	private observe(client: PgClient): void {
		this.loans.delete(client)
		if (this.observed.has(client)) return
		const query = client.query.bind(client)

		this.observed.add(client)
		client.query = (...parameters) => {
			this.noteSent(client, parameters[0])
			return query(...parameters)
		}
	}

	private noteSent(client: PgClient, query: unknown): void {
		const loan = currentLoan.getStore()

		if (!loan || loan.client || !/^(begin|start transaction)$/i.test(textOf(query))) return
		loan.client = client
		this.loans.set(client, loan)
	}
}

const watches = new WeakMap<PoolEvents, PoolWatch>()

export function watchPool(pool: PoolEvents): Pick<PoolWatch, 'watch'> {
	const watch = watches.get(pool) ?? new PoolWatch(pool)

	watches.set(pool, watch)
	return watch
}
