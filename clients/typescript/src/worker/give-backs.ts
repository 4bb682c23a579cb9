// The messages that a worker has yet to give back. Each stays until its call succeeds, so it outlasts a lost database.
import { setTimeout as sleep } from 'node:timers/promises'
import { codeOf, LOCK_NOT_AVAILABLE, QUERY_CANCELED } from '../core/errors.js'
import type { GivenBack } from '../core/sql.js'
import type { Queue } from '../executor/queue.js'

/** receive() leaves a lapsed lease alone for a second, so the next try must come sooner. */
const RETRY_MS = 500

export class GiveBacks<Tx> {
	/** The messages of an inner list go in one statement. */
	private readonly fresh: GivenBack[][] = []
	/** The lists of a call that has met another session's lock. They go alone, so that one holds up no other. */
	private readonly blocked: GivenBack[][] = []
	private retryAt = 0

	constructor(
		private readonly queue: Queue<Tx>,
		private readonly onGivenBack: (messages: GivenBack[]) => void,
	) {}

	get isEmpty(): boolean {
		return this.fresh.length + this.blocked.length === 0
	}

	add(messages: GivenBack[]): void {
		if (messages.length > 0) this.fresh.push(messages)
	}

	/** Gives back what it can. Only one call may run at a time. */
	async send(): Promise<void> {
		if (this.fresh.length > 0) await this.sendFirst(this.fresh, this.fresh.length)
		while (this.blocked.length > 0 && performance.now() >= this.retryAt) {
			if (!(await this.sendFirst(this.blocked, 1))) this.retryAt = performance.now() + RETRY_MS
		}
	}

	/** At a stop, it goes on trying the blocked messages for this time. */
	async finish(ms: number): Promise<void> {
		for (const end = performance.now() + ms - RETRY_MS; this.blocked.length > 0 && performance.now() < end; ) {
			await sleep(RETRY_MS)
			await this.send()
		}
	}

	/** Takes so many entries from the list, and returns false if they have moved to the end of the blocked ones. */
	private async sendFirst(list: GivenBack[][], count: number): Promise<boolean> {
		try {
			await this.queue.giveBack(list.slice(0, count).flat())
			this.onGivenBack(list.splice(0, count).flat())
			return true
		} catch (error) {
			// The role's statement_timeout can be shorter than the wait for a lock.
			if (codeOf(error) !== LOCK_NOT_AVAILABLE && codeOf(error) !== QUERY_CANCELED) throw error
			this.blocked.push(...list.splice(0, count))
			return false
		}
	}
}
