// A connection that a handler has taken from the application's pool. The server decides which statement writes.
//
// Each statement gets a read-only transaction, unless the application has begun one, which is then made read-only.
// A setting of the session would cost less, but behind a pooler it would reach other clients.
import type { RunningHandler } from '../../executor/outside.js'

/** Such a text cannot write. Inside another transaction it would work too, but the server would log a warning. */
const ONLY_BEGINS = /^\s*(begin|start\s+transaction)\b[\w\s,]*;?\s*$/i
const BEGINS = /^(BEGIN|START)/
const ENDS = /^(COMMIT|ROLLBACK|PREPARE TRANSACTION)/

export interface Statement<Result> {
	text: string
	/** Sends it. `explain` returns the error that the application should get for the driver's. */
	send(explain: (error: unknown) => unknown): Promise<Result>
}

/** Returns the server's tag for the last statement that has begun or ended a transaction, or an empty text. */
function lastControlOf(result: unknown): string {
	const hasSeveral = Array.isArray(result) && !(result as { command?: unknown }).command
	const results = (hasSeveral ? result : [result]) as ({ command?: unknown } | undefined)[]
	const tags = results.map(each => String(each?.command))

	return tags.filter(tag => BEGINS.test(tag) || ENDS.test(tag)).at(-1) ?? ''
}

export class ReadOnlyConnection {
	/** Who has begun the transaction that lasts. A handler's own, and one around a single statement, are read-only. */
	private begunBy: 'library' | 'handler' | 'others' | undefined
	private last: Promise<unknown> = Promise.resolve()

	/** `isInTransaction` tells ROLLBACK TO from ROLLBACK, which have the same tag. */
	constructor(
		private readonly control: (text: string) => PromiseLike<unknown>,
		private readonly isInTransaction: () => boolean = () => false,
	) {}

	/** Runs the statement after all earlier ones. Without a handler, it may write. */
	run<Result>(handler: RunningHandler | undefined, statement: Statement<Result>): Promise<Result> {
		const answer = this.last.then(() => this.runNow(handler, statement))

		this.last = answer.catch(() => {})
		return handler?.expect(answer) ?? answer
	}

	/** Waits for all statements, and returns whether the pool's next user would find no transaction. */
	async finish(): Promise<boolean> {
		await this.last
		return this.begunBy === undefined
	}

	private async runNow<Result>(handler: RunningHandler | undefined, statement: Statement<Result>): Promise<Result> {
		if (handler && !this.begunBy && !ONLY_BEGINS.test(statement.text)) {
			this.begunBy = 'library'
			await this.control('BEGIN READ ONLY')
		}
		const isImposed = this.begunBy === 'library' || this.begunBy === 'handler'
		let result: Result

		try {
			result = await statement.send(error => (handler && isImposed ? handler.explain(error) : error))
		} catch (error) {
			await this.endOwn('ROLLBACK').catch(() => {})
			throw error
		}
		await this.follow(lastControlOf(result), handler)
		await this.endOwn('COMMIT')
		return result
	}

	private async follow(tag: string, handler: RunningHandler | undefined): Promise<void> {
		if (ENDS.test(tag) && !this.isInTransaction()) this.begunBy = undefined
		if (!BEGINS.test(tag)) return
		this.begunBy = handler ? 'handler' : 'others'
		if (handler) await this.control('SET TRANSACTION READ ONLY')
	}

	private async endOwn(text: string): Promise<void> {
		if (this.begunBy !== 'library') return
		await this.control(text)
		this.begunBy = undefined
	}
}
