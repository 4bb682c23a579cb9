// Handles a queue's messages one after another, for a test.
import { ALREADY_TAKEN, codeOf, describe, remedyFor } from './errors.js'
import type { OtherMessage } from './events.js'
import type { Queue } from './queue.js'
import { WatchedSession } from './session.js'
import { failure } from './steering.js'

const LEASE_MS = 30_000

/** Rethrows the error of one of the library's own statements, with its remedy if it has one. */
export function explain(error: unknown): never {
	const remedy = remedyFor(error)

	throw remedy ? new Error(`${remedy} ${describe(error)}`, { cause: error }) : error
}

/** Returns false if a worker was faster. */
async function handle<Tx>(queue: Queue<Tx>, message: OtherMessage): Promise<boolean> {
	const attempt = { message, hasBegun: false }
	const session = new WatchedSession()

	function work(tx: Tx): Promise<void> {
		attempt.hasBegun = true
		return queue.callHandler(message, tx, new AbortController().signal, session)
	}

	try {
		await queue.observe(attempt, () => queue.take(message, work, undefined, session))
		return true
	} catch (error) {
		if (!attempt.hasBegun && codeOf(error) === ALREADY_TAKEN) return false
		// The test must see the handler's error, even if the database is gone.
		await queue.giveBack([attempt.hasBegun ? failure(message, error) : { message, error: null }]).catch(() => {})
		throw error
	}
}

export async function drain<Tx>(queue: Queue<Tx>): Promise<number> {
	let handled = 0

	for (;;) {
		const [message] = await queue.receive(1, LEASE_MS).catch(explain)

		if (!message) return handled
		if (await handle(queue, message)) handled++
	}
}
