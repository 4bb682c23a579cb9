import { callbackAdapter, type Adapter } from '../adapter.js'
import { describe } from '../errors.js'
import { pgListener } from '../pg-listener.js'
import { watchPool } from '../pool-watch.js'
import { sizeOf, type PoolEvents } from '../pool.js'
import { CHECK, type Seal } from '../seal.js'
import type { Session } from '../session.js'

interface Transaction {
	$queryRawUnsafe(statement: string, ...values: string[]): PromiseLike<unknown>
}

interface Client<Tx> {
	$transaction<Result>(work: (tx: Tx) => Promise<Result>, options?: PrismaOptions): Promise<Result>
}

/** What Prisma passes to an extension of its queries. */
interface Operation {
	operation: string
	args: unknown
	/** It is not public. Unlike `args`, its arguments are no copy, which would lose an object's `toJSON()`. */
	__internalParams?: { args?: unknown }
	query: (args: unknown) => PromiseLike<unknown>
}

/** Prisma's limits for the transaction of a handler, in milliseconds, and its pool. */
export interface PrismaOptions {
	/** How long it may take. The default is a day, in place of Prisma's 5 seconds. */
	timeout?: number
	/** How long it may wait for a connection. The default is 30 seconds. */
	maxWait?: number
	/** The `pg.Pool` that `PrismaPg` was given. With it, workers know its size, close silent connections, and listen. */
	pool?: PoolEvents
}

/** The error of node-postgres has no code. */
function isQueryTimeout(error: unknown): boolean {
	return describe(error).includes('Query read timeout')
}

/** Sees all operations of one transaction. */
class Operations {
	private readonly running = new Set<Promise<unknown>>()
	private mayStillRun = false

	constructor(
		private readonly seal: Seal,
		private readonly session: Session,
	) {}

	/** A wrapper around Prisma may lack `$extends()`. */
	extend<Tx>(prisma: Client<Tx>): Client<Tx> {
		const extension = { query: { $allOperations: (operation: Operation) => this.run(operation) } }

		return (prisma as { $extends?(extension: object): Client<Tx> }).$extends?.(extension) ?? prisma
	}

	/**
	 * Waits until the connection is idle. An operation can have several statements, and would send the later ones
	 * behind the ROLLBACK. After a query_timeout, that ROLLBACK would be dropped, and the open transaction reused.
	 */
	async finish(tx: Transaction): Promise<void> {
		await Promise.allSettled(this.running)
		while (this.mayStillRun) {
			this.mayStillRun = await tx.$queryRawUnsafe(CHECK).then(() => false, isQueryTimeout)
		}
	}

	private async run(operation: Operation): Promise<unknown> {
		const answer = Promise.resolve(operation.query(this.admit(operation)))

		this.running.add(answer)
		this.seal.noteSent(answer)
		try {
			return await this.session.expect(answer)
		} catch (error) {
			this.mayStillRun ||= isQueryTimeout(error)
			throw error
		} finally {
			this.running.delete(answer)
		}
	}

	/** Returns the arguments to use. Those of a raw query are its text and values, or a template. */
	private admit({ operation, args, __internalParams }: Operation): unknown {
		const isRaw = /^\$(query|execute)Raw(Unsafe)?$/.test(operation)
		const texts = isRaw ? ((args as { strings?: string[] }).strings ?? (args as string[])) : []

		// A statement with parameters cannot end a transaction.
		if (texts.length === 1) {
			texts[0] = this.seal.admit(texts[0]!)
			return args
		}
		this.seal.admit('')
		return __internalParams?.args ?? args
	}
}

/** The adapter for Prisma. A transaction is what `prisma.$transaction()` passes to its callback. */
export function prismaAdapter<Tx extends Transaction>(prisma: Client<Tx>, options: PrismaOptions = {}): Adapter<Tx> {
	const { timeout = 86_400_000, maxWait = 30_000, pool } = options

	return callbackAdapter<Tx>({
		poolSize: sizeOf(pool),
		watch: pool && watchPool(pool).watch,
		openListener: pool && pgListener(() => pool),
		query: async (tx, statement, values) => (await tx.$queryRawUnsafe(statement, ...values)) as object[],
		isOutsideTransaction: tx => typeof (tx as { $connect?: unknown }).$connect === 'function',

		inTransaction(work, session, seal) {
			if (!seal) return prisma.$transaction(work, { timeout, maxWait })
			const operations = new Operations(seal, session)
			const workAndFinish = (tx: Tx) => work(tx).finally(() => operations.finish(tx))

			return operations.extend(prisma).$transaction(workAndFinish, { timeout, maxWait })
		},
	})
}
