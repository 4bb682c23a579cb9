// Decides when an idle worker looks again. It always polls, because no notification tells of a retry or a lapsed lease.
import type { GivenBack } from '../core/sql.js'

const WHILE_LISTENING = { minMs: 100, maxMs: 2000 }
const WHILE_POLLING = { minMs: 5, maxMs: 100 }
/** Later retries are left to the polls. */
const MAX_RETRIES = 1000

/** The longest wait that the queue chooses after this attempt. */
function backOffMs(attempt: number): number {
	return Math.min(50 * 2 ** attempt, 600_000)
}

export class Poller {
	private activeAt = performance.now()
	/** The times at which the messages that this worker has given back are due, in ascending order. */
	private retries: number[] = []

	constructor(private readonly pollIntervalMs: number | undefined) {}

	/** A message has come, or its handler has ended. */
	noteActivity(): void {
		this.activeAt = performance.now()
	}

	noteGivenBack(given: GivenBack[]): void {
		const now = performance.now()
		const waits = given.map(({ message, error, retryAfterMs }) =>
			retryAfterMs ?? (error === null ? 0 : backOffMs(message.attempt)))
		const times = [...new Set(waits)].map(ms => now + ms)

		this.retries = [...this.retries, ...times].sort((a, b) => a - b).slice(0, MAX_RETRIES)
	}

	/** Returns the sleep after a poll that began at this time, and found nothing. */
	sleepMs(polledAt: number, isListening: boolean): number {
		const now = performance.now()
		const { minMs, maxMs } = isListening ? WHILE_LISTENING : WHILE_POLLING
		const pollMs = this.pollIntervalMs ?? Math.min(Math.max((now - this.activeAt) / 4, minMs), maxMs)

		this.retries = this.retries.filter(dueAt => dueAt > polledAt)
		return Math.min(pollMs, Math.ceil((this.retries[0] ?? Infinity) - now))
	}
}
