// Knows whether code runs for a handler, so that adapters can refuse its writes outside the handler's transaction.
//
// All that a handler starts inherits its context, even a timer or a socket that later serves other code. So a context
// counts only while its handler runs, and for a while after a failure. Adapters call their pools apart from it.
import { AsyncLocalStorage } from 'node:async_hooks'
import { codeOf } from '../core/errors.js'
import { Calls } from '../driver/connection.js'
import { refuseLeftSettings } from '../driver/leftovers.js'
import { finishResult, FUNCTION, refuse } from './result.js'

type Context = RunningHandler | 'meant' | undefined

/** The server's answers to a write in a read-only transaction, and to a command that runs in none, such as VACUUM. */
const REFUSED_BY_SERVER = ['25006', '25001']
const WRITE_OUTSIDE = 'a handler has written outside its transaction, so a retry would repeat the write. ' +
	"Use the handler's transaction, or wrap the call in outsideTransaction() if you mean it. " +
	'If it is the job of a request in a limiter that a handler also uses, submit it as AsyncResource.bind(job)'

/** A process can load this package both as ES modules and as CommonJS. */
const CONTEXT = Symbol.for('pg-outbox-client.context')
const context = ((globalThis as { [CONTEXT]?: AsyncLocalStorage<Context> })[CONTEXT] ??= new AsyncLocalStorage())

/** One call of a handler with its hooks. */
export class RunningHandler {
	private overAt = Infinity
	private refusal: Error | undefined
	private calls: Calls | undefined

	/**
	 * @param roots - the pools or clients through which it may only read
	 * @param afterFailureMs - how long that still holds after a failure, for the branches that outlive it
	 */
	constructor(
		private readonly roots: readonly object[],
		private readonly afterFailureMs: number,
	) {}

	/** Rejects if a write was refused, even if the handler has caught that. Its effect would be missing. */
	async run(work: () => Promise<void>): Promise<void> {
		try {
			await this.enter(work)
			if (this.calls) await this.calls.untilIdle()
			if (this.refusal) throw this.refusal
			this.overAt = -Infinity
		} catch (error) {
			// The rollback need not wait for the calls that the handler has left behind.
			this.calls ??= new Calls()
			void this.calls.untilIdle().then(() => (this.overAt = performance.now() + this.afterFailureMs))
			throw error
		}
	}

	enter<Result>(work: () => Result): Result {
		return context.run(this, work)
	}

	guards(root: object): boolean {
		return performance.now() < this.overAt && this.roots.includes(root)
	}

	/** Keeps the attempt from committing before this call has its answer. It returns its argument. */
	expect<Answer>(answer: Promise<Answer>): Promise<Answer> {
		this.calls ??= new Calls()
		this.calls.add(answer)
		return answer
	}

	/** Throws, and fails the attempt, if this text would leave a setting on a connection of the pool. */
	checkSettings(text: string): void {
		try {
			refuseLeftSettings(text)
		} catch (error) {
			throw this.refuse(error as Error)
		}
	}

	/** Fails the attempt, and returns the error. */
	refuse(error: Error): Error {
		this.refusal ??= error
		return error
	}

	/**
	 * Returns the error to throw for one from a read-only transaction that an adapter has imposed.
	 * A refusal has no cause, because the server's SQLSTATE would tell the worker that its database is read-only.
	 */
	explain(error: unknown): unknown {
		if (!REFUSED_BY_SERVER.includes(codeOf(error) ?? '')) return error
		const serversWords = (error as Error).message.trim().split('\n').at(-1)

		return this.refuse(new Error(`${WRITE_OUTSIDE} (${serversWords})`))
	}
}

/** Returns the handler that has started the calling code, even if it is over, except in outsideTransaction(). */
export function callingHandler(): RunningHandler | undefined {
	const current = context.getStore()

	return current === 'meant' ? undefined : current
}

/** Returns the running handler for which the calling code may only read through this root. */
export function handlerOn(root: object): RunningHandler | undefined {
	const handler = callingHandler()

	return handler?.guards(root) ? handler : undefined
}

export function isMeantOutside(): boolean {
	return context.getStore() === 'meant'
}

export function hasContext(): boolean {
	return context.getStore() !== undefined
}

/** Runs work that belongs to no handler, and whose timers and sockets must not seem to. */
export function apart<Result>(work: () => Result): Result {
	return hasContext() ? context.run(undefined, work) : work()
}

/**
 * Runs work that is meant to commit by itself, and returns its result. In it, a handler may write through the pool or
 * the root client, and `enqueue()` needs no transaction. No rollback undoes that work, and each retry repeats it.
 * Like a handler, the work can return a list of promises, but no query that nothing runs.
 *
 * @example
 * await outsideTransaction(() => pool.query('INSERT INTO tries VALUES ($1)', [event.eventId]))
 */
export function outsideTransaction<Result>(work: () => Result): Promise<Awaited<Result>> {
	// A lazy query runs only when it is awaited, so that must happen inside the context.
	return context.run('meant', async (): Promise<Awaited<Result>> => {
		const result = await work()
		// A function is the caller's to use, such as one that ends a subscription.
		const lazyWork = await finishResult(result, FUNCTION)

		if (lazyWork) refuse(lazyWork, 'the work of outsideTransaction()')
		return result
	})
}
