// A handler's transaction on a query runner of TypeORM.
//
// The handler, TypeORM's subscribers and a wrapper of `transaction()` all share that runner with TypeORM itself.
// So its calls end the transaction only once the handler is over, and only a handler that has succeeded can commit.
import type { QueryRunner } from 'typeorm'
import type { Session } from '../../driver/connection.js'
import { overriding } from '../../driver/seal.js'
import type { PgClient } from '../pg/pool.js'
import { PgTransaction } from '../pg/transaction.js'

/** The depth is not public. It is 1 outside all savepoints. */
type Runner = QueryRunner & { transactionDepth: number }
type Method = () => Promise<void>

export function depthOf(runner: object | undefined): number | undefined {
	return (runner as Runner | undefined)?.transactionDepth
}

export class RunnerTransaction {
	hasCommitted = false
	isReleased = false
	private state: 'working' | 'succeeded' | 'failed' | 'ending' | 'ended' = 'working'
	private error: unknown
	private readonly runner: Runner
	private readonly transaction: PgTransaction<PgClient>
	/** The runner's own methods, which the handler does not get. */
	private readonly own: Record<'commitTransaction' | 'rollbackTransaction' | 'release', Method>

	constructor(
		runner: object,
		private readonly driver: object,
		private readonly client: PgClient,
		session: Session,
		private readonly hasLaterHooks: boolean,
	) {
		const { commitTransaction, rollbackTransaction, release } = runner as typeof this.own

		this.runner = runner as Runner
		this.transaction = new PgTransaction(client, session)
		this.own = { commitTransaction, rollbackTransaction, release }
	}

	/** Runs the library's first statement, and then the work behind the seal. */
	async run(firstStatement: string, work: () => Promise<void>): Promise<void> {
		const { runner, transaction } = this

		Object.assign(runner, {
			commitTransaction: () => this.commit(),
			rollbackTransaction: () => this.rollBack(),
			release: () => (this.state === 'ended' ? this.release() : Promise.resolve(this.leaveDriver())),
		})
		try {
			await runner.query(firstStatement)
			runner.connect = () => Promise.resolve(transaction.handle)
			await work()
			this.state = 'succeeded'
		} catch (error) {
			this.state = 'failed'
			this.error = error
			throw error
		} finally {
			// The handler may have left a savepoint open.
			runner.transactionDepth = 1
		}
	}

	/** Closes the connection unless the transaction has ended. It can be called again. */
	async release(): Promise<void> {
		if (this.isReleased) return
		this.isReleased = true
		this.transaction.leave()
		await this.own.release.call(this.runner)
		if (this.runner.isReleased) this.refuseLateQueries()
	}

	/** TypeORM would refuse them too, but only the seal's refusal is logged. */
	private refuseLateQueries(): void {
		const query = (text: string) => this.transaction.handle.query(text)

		Object.assign(this.runner, { query })
		Object.assign(this.runner.manager, { query })
	}

	/** Too early, only the SQL text goes to the seal, so that no subscriber hears of an end that has not come. */
	private async commit(): Promise<void> {
		const { runner, own, state } = this

		if (state === 'failed') throw this.error
		if (runner.transactionDepth > 1 || this.isUnsealed) return own.commitTransaction.call(runner)
		if (state !== 'succeeded') return runner.query('COMMIT') as Promise<void>
		await this.end(own.commitTransaction, async () => {
			const result = await this.transaction.commit()

			this.hasCommitted = true
			if (this.hasLaterHooks) runner.connect = () => Promise.resolve(this.client)
			return result
		})
	}

	private async rollBack(): Promise<void> {
		const { runner, own, state } = this
		const isNested = runner.transactionDepth > 1 && state !== 'failed' && state !== 'ended'

		if (isNested || this.isUnsealed) return own.rollbackTransaction.call(runner)
		if (state === 'working' || state === 'ending') return runner.query('ROLLBACK') as Promise<void>
		await this.end(own.rollbackTransaction, () => this.transaction.rollBack())
	}

	/** A subscriber may use the runner after the commit. */
	private get isUnsealed(): boolean {
		return this.hasCommitted && this.hasLaterHooks
	}

	/** Calls the method on a view of the runner, whose statement is `send`. Its subscribers get the runner itself. */
	private async end(method: Method, send: () => Promise<object>): Promise<void> {
		this.state = 'ending'
		this.runner.transactionDepth = 1
		try {
			await method.call(overriding(this.runner, { connect: () => Promise.resolve({ query: send }) }))
		} finally {
			this.state = 'ended'
		}
	}

	/** DataSource.destroy() releases the runners of this list until it is empty, and then waits for the pool. */
	private leaveDriver(): void {
		const { connectedQueryRunners } = this.driver as { connectedQueryRunners: QueryRunner[] }
		const index = connectedQueryRunners.indexOf(this.runner)

		if (index >= 0) connectedQueryRunners.splice(index, 1)
	}
}
