import type { DataSource, EntityManager, QueryRunner } from 'typeorm'
import { callbackAdapter, READ_COMMITTED, type Adapter } from '../adapter.js'
import { pgListener } from '../pg-listener.js'
import { PgTransaction } from '../pg-transaction.js'
import { destroy, type PgClient, type PoolEvents } from '../pool.js'
import { overriding } from '../seal.js'
import { WatchedSession, type Session } from '../session.js'

const DEFAULT_POOL_SIZE = 10

/** The depth is not public. It is 1 outside all savepoints. */
type Runner = QueryRunner & { transactionDepth: number }
type Driver = DataSource['driver'] & { connectedQueryRunners: QueryRunner[]; master?: PoolEvents }

/** A runner's transaction. The handler and TypeORM's subscribers share that runner, but only this class can end it. */
class RunnerTransaction {
	private readonly transaction: PgTransaction<PgClient>
	/** The runner's own methods, which the handler does not get. */
	private readonly own: Pick<QueryRunner, 'commitTransaction' | 'rollbackTransaction'>

	constructor(
		private readonly driver: Driver,
		private readonly runner: Runner,
		private readonly client: PgClient,
		session: Session,
	) {
		this.transaction = new PgTransaction(client, session)
		this.own = Object.getPrototypeOf(runner) as QueryRunner
	}

	seal(): void {
		const { runner, own, transaction } = this
		const isNested = () => runner.transactionDepth > 1

		// At the top, only the SQL text goes to the seal, so that no subscriber hears of an end that has not come.
		Object.assign(runner, {
			connect: () => Promise.resolve(transaction.handle),
			commitTransaction: () => (isNested() ? own.commitTransaction.call(runner) : runner.query('COMMIT')),
			rollbackTransaction: () => (isNested() ? own.rollbackTransaction.call(runner) : runner.query('ROLLBACK')),
			release: () => Promise.resolve(this.leaveDriver()),
		})
	}

	async commit(hasLaterHooks: boolean): Promise<void> {
		const commit = async () => {
			const result = await this.transaction.commit()

			if (hasLaterHooks) this.unseal()
			return result
		}

		await this.own.commitTransaction.call(this.endingWith(commit))
	}

	async rollBack(): Promise<void> {
		await this.own.rollbackTransaction.call(this.endingWith(() => this.transaction.rollBack()))
	}

	leave(): void {
		this.transaction.leave()
	}

	/** DataSource.destroy() releases the runners of this list until it is empty, and then waits for the pool. */
	private leaveDriver(): void {
		const { connectedQueryRunners } = this.driver
		const index = connectedQueryRunners.indexOf(this.runner)

		if (index >= 0) connectedQueryRunners.splice(index, 1)
	}

	/** A subscriber may use the runner after the commit. */
	private unseal(): void {
		const { runner, own, client } = this

		runner.connect = () => Promise.resolve(client)
		runner.commitTransaction = own.commitTransaction
		runner.rollbackTransaction = own.rollbackTransaction
	}

	/** Returns a view of the runner whose next statement is `end`, even if the handler has left a savepoint open. */
	private endingWith(end: () => Promise<object>): Runner {
		this.runner.transactionDepth = 1
		return overriding(this.runner, { connect: () => Promise.resolve({ query: end }) })
	}
}

async function inTransaction(
	dataSource: DataSource,
	runner: Runner,
	firstStatement: string,
	work: (manager: EntityManager) => Promise<void>,
	session: Session,
): Promise<void> {
	const release = runner.release.bind(runner)
	const client = (await runner.connect()) as PgClient
	let transaction

	try {
		session.closeWith(() => {
			destroy(client)
			// A subscriber that hangs would keep this function from its end.
			void release()
			return true
		})
		transaction = new RunnerTransaction(dataSource.driver as Driver, runner, client, session)
		await runner.startTransaction()
		await runner.query(firstStatement)
		transaction.seal()
		await work(runner.manager)
		await transaction.commit(dataSource.subscribers.some(each => 'afterTransactionCommit' in each))
	} catch (error) {
		await transaction?.rollBack().catch(() => {})
		throw error
	} finally {
		transaction?.leave()
		await release()
	}
}

/** The adapter for TypeORM. A transaction is the manager that `dataSource.transaction()` passes to its callback. */
export function typeormAdapter(dataSource: DataSource): Adapter<EntityManager> {
	const { poolSize, extra } = dataSource.options as { poolSize?: number; extra?: { max?: number } }
	const plain = callbackAdapter<EntityManager>({
		poolSize: extra?.max ?? poolSize ?? DEFAULT_POOL_SIZE,
		query: (manager, statement, values) => manager.query<object[]>(statement, values),
		isOutsideTransaction: manager => !manager.queryRunner?.isTransactionActive,
		inTransaction: work => dataSource.transaction(work),
	})

	// Only this driver's connections are clients of node-postgres.
	if (dataSource.options.type !== 'postgres') return plain

	function transaction(first: string, work: (manager: EntityManager) => Promise<void>, session?: Session) {
		const runner = dataSource.createQueryRunner() as Runner

		// A test can share one runner, inside a transaction that it rolls back. TypeORM then uses savepoints.
		if (runner.isTransactionActive) return plain.transaction(first, work, session)
		return inTransaction(dataSource, runner, first, work, session ?? new WatchedSession())
	}

	return {
		...plain,
		transaction,
		openListener: pgListener(() => (dataSource.driver as Driver).master),

		async queryAlone(statement, session) {
			let rows: object[] = []

			async function read(manager: EntityManager): Promise<void> {
				rows = await manager.query<object[]>(statement)
			}
			await transaction(READ_COMMITTED, read, session)
			return rows
		},
	}
}
