// One use of a connection, as the library and an adapter share it.

/** Lets an adapter help the library to get past a connection that is lost or silent. An adapter may ignore it. */
export interface Session {
	/**
	 * Tells the library how to close the connection. `close` returns whether there was one.
	 * The call throws if the library has stopped waiting, and the adapter must then send no statement.
	 */
	closeWith(close: () => boolean): void
	/** Tells the library that a statement is under way. It returns its argument. */
	expect<Answer>(answer: Promise<Answer>): Promise<Answer>
	/** Tells the library that the connection has ended. */
	lost(error: unknown): void
	/** Tells the library that a statement was not sent, because the handler's transaction is over. */
	refused(error: unknown): void
}

/** A test's fake timers must not replace it. */
const nextTick = process.nextTick.bind(process)

export class WatchedSession implements Session {
	private close: (() => boolean) | undefined
	private isGivenUp = false
	private readonly unanswered = new Set<Promise<unknown>>()
	private heardAt = 0

	constructor(
		readonly lost: (error: unknown) => void = () => {},
		readonly refused: (error: unknown) => void = () => {},
	) {}

	closeWith(close: () => boolean): void {
		if (this.isGivenUp) throw new Error('the library has stopped waiting for this connection')
		this.close = close
	}

	expect<Answer>(answer: Promise<Answer>): Promise<Answer> {
		const onAnswer = () => {
			this.unanswered.delete(answer)
			this.heardAt = performance.now()
		}

		if (this.unanswered.size === 0) this.heardAt = performance.now()
		this.unanswered.add(answer)
		answer.then(onAnswer, onAnswer)
		return answer
	}

	/** Waits until all statements are answered, and the code that has waited for them sends no further one. */
	async untilIdle(): Promise<void> {
		do {
			if (this.unanswered.size > 0) await Promise.allSettled(this.unanswered)
			// A tick comes after all reactions of promises.
			await new Promise(resolve => nextTick(resolve))
		} while (this.unanswered.size > 0)
	}

	/** Is false for an adapter that ignores its session. */
	get isReported(): boolean {
		return this.close !== undefined
	}

	/** How long a statement has been waiting for the server, or 0. */
	get silentForMs(): number {
		return this.unanswered.size === 0 ? 0 : performance.now() - this.heardAt
	}

	/** Closes the connection, and returns whether there was one to close. */
	giveUp(): boolean {
		this.isGivenUp = true
		return this.close?.() ?? false
	}
}
