// Waiting with a limit.
import { setImmediate } from 'node:timers'

/** Node.js fires a longer timer at once. */
export const MAX_TIMER_MS = 2 ** 31 - 1
const LAST_CHANCE_MS = 500

/** This is setImmediate() as it was at the start, because a test's fake timers must not stop a transaction. */
export const inNextTurn: (callback: () => void) => unknown = setImmediate

/** Waits for the promise, but no longer than this. It returns undefined if the time has run out. */
export async function within<Value>(ms: number, promise: Promise<Value>): Promise<Value | undefined> {
	let timer: NodeJS.Timeout | undefined
	const late = new Promise<undefined>(resolve => (timer = setTimeout(() => resolve(undefined), ms)))

	try {
		return await Promise.race([promise, late])
	} finally {
		clearTimeout(timer)
	}
}

/**
 * Calls `onMissed` after this time, unless the function that it returns is called first.
 * The time has two parts, so that an answer which has arrived while the event loop was blocked still counts.
 * If `isExcused` returns true after the first part, the time begins again.
 */
export function startDeadline(ms: number, onMissed: () => void, isExcused: () => boolean): () => void {
	let timer = setTimeout(onLate, ms - LAST_CHANCE_MS)

	function onLate(): void {
		timer = isExcused() ? setTimeout(onLate, ms - LAST_CHANCE_MS) : setTimeout(onMissed, LAST_CHANCE_MS)
	}
	return () => clearTimeout(timer)
}
