// A handler's transaction on a client of node-postgres, which pg, Drizzle and TypeORM share.
import type { Session } from '../../driver/connection.js'
import { overriding, Seal, SKIPPED } from '../../driver/seal.js'
import { destroy, textOf, type PgClient } from './pool.js'

type Callback = (error: unknown) => void

const ABORTED = 'the transaction was aborted by a caught SQL error'

function isFunction(value: unknown): value is Callback {
	return typeof value === 'function'
}

/** A promise that knows whether anybody has awaited it. Only for a subclass does `await` call then(). */
class Answer extends Promise<unknown> {
	static override readonly [Symbol.species] = Promise
	isAwaited = false

	override then<Fulfilled, Rejected>(
		onFulfilled?: ((value: unknown) => Fulfilled | PromiseLike<Fulfilled>) | null,
		onRejected?: ((error: unknown) => Rejected | PromiseLike<Rejected>) | null,
	): Promise<Fulfilled | Rejected> {
		this.isAwaited = true
		return super.then(onFulfilled, onRejected)
	}

	/** Hears of a failure without awaiting the answer. The rejection then does not end the process. */
	onFailure(callback: (error: unknown) => void): void {
		super.then(undefined, callback)
	}
}

/** The caller begins the transaction. It must call leave() before it releases the client. */
export class PgTransaction<Client extends PgClient> {
	/** The client as the handler gets it. It is of no use once the transaction is over. */
	readonly handle: Client
	private readonly seal: Seal
	private hasEnded = false
	private readonly failures: { answer: Answer; error: unknown }[] = []
	private readonly onError = (error: unknown) => this.session.lost(error)

	constructor(
		private readonly client: Client,
		private readonly session: Session,
	) {
		const query = (...parameters: unknown[]) => this.query(parameters)

		this.seal = new Seal(session)
		this.handle = overriding(client, { query, release() {} })
		client.on('error', this.onError)
	}

	async commit(): Promise<object> {
		this.prepareCommit()
		const result = await this.end('COMMIT')

		if (result.command === 'ROLLBACK') throw new Error(ABORTED)
		return result
	}

	/**
	 * Commits, and sends these statements in the same round trip. It returns whether they have succeeded too.
	 * Unless it returns true, the caller must roll back. The client must have a `connection`.
	 */
	async commitAndRun(statements: string): Promise<boolean> {
		const connection = this.client.connection!
		let outcome: string | undefined
		let haveRun = false
		// After an error, query() tells nothing of the statements before it. The seal lets no other COMMIT through.
		function onComplete({ text }: { text: string }): void {
			if (text === 'COMMIT' || text === 'ROLLBACK') outcome = text
		}

		this.prepareCommit()
		connection.on('commandComplete', onComplete)
		try {
			await this.session.expect(this.client.query(`COMMIT; ${statements}`) as Promise<unknown>)
			haveRun = true
		} catch (error) {
			if (!outcome) throw error
		} finally {
			connection.removeListener('commandComplete', onComplete)
		}
		if (outcome !== 'COMMIT') throw new Error(ABORTED)
		this.hasEnded = haveRun
		return haveRun
	}

	async rollBack(): Promise<object> {
		this.seal.close()
		return this.hasEnded ? {} : this.end('ROLLBACK')
	}

	/** Closes the connection unless the transaction has surely ended, because the pool's next user could commit it. */
	leave(): void {
		this.seal.close()
		if (!this.hasEnded) destroy(this.client)
		this.client.removeListener('error', this.onError)
	}

	private prepareCommit(): void {
		this.seal.close()
		this.seal.checkNotRolledBack()
		// A statement can fail before it reaches the server, which would then commit the rest.
		const unnoticed = this.failures.find(({ answer }) => !answer.isAwaited)

		if (unnoticed) throw unnoticed.error
	}

	private watch(result: Promise<unknown>): Answer {
		const answer = new Answer((resolve, reject) => void this.session.expect(result).then(resolve, reject))

		answer.onFailure(error => this.failures.push({ answer, error }))
		return answer
	}

	private async end(statement: string): Promise<{ command?: string }> {
		const result = await this.session.expect(this.client.query(statement) as Promise<{ command?: string }>)

		this.hasEnded = true
		return result
	}

	/** Like the client's, it takes a text, a configuration or a cursor, and returns a promise or calls back. */
	private query([query, ...rest]: unknown[]): unknown {
		const config = (typeof query === 'string' ? { text: query } : query) as { submit?: unknown; callback?: unknown }
		const callback = [...rest, config.callback].find(isFunction)
		const givesPromise = !callback && !config.submit
		let text

		try {
			text = this.seal.admit(textOf(query))
		} catch (error) {
			if (config.submit) throw error
			return callback ? process.nextTick(callback, error) : Promise.reject(error as Error)
		}
		if (text === SKIPPED && givesPromise) {
			return Promise.resolve({ command: /\w+/.exec(textOf(query).toUpperCase())?.[0], rows: [], fields: [] })
		}
		if (text !== textOf(query)) {
			query = config.submit ? Object.assign(config, { text }) : { ...config, text, name: undefined }
		}

		const result = this.client.query(query, ...rest)

		if (givesPromise) return this.watch(result as Promise<unknown>)
		// A callback or a cursor gets the answer, so the session only learns that a statement was sent.
		void this.session.expect(Promise.resolve())
		return result
	}
}
