// What becomes of the messages that were received for one handler. A single message is a batch of one.
import type { OtherMessage } from '../core/message.js'
import { readAgain, type GivenBack } from '../core/sql.js'
import { asksToWait, failure, isSnooze, steeringOf } from '../core/steering.js'

export function untried(messages: OtherMessage[], retryAfterMs?: number): GivenBack[] {
	return messages.map(message => ({ message, error: null, retryAfterMs }))
}

/** An interrupted part is not halved, because each half could hang again. A wait applies to the whole batch. */
export function isHalvedAfter(error: unknown, part: OtherMessage[], wasInterrupted: boolean): boolean {
	return part.length > 1 && !wasInterrupted && !asksToWait(error)
}

function aggregateOf({ aggregateType, aggregateId }: OtherMessage): string {
	return JSON.stringify([aggregateType, aggregateId])
}

/**
 * The caller tries the current part in a transaction, and reports the outcome, until no part is left.
 * What a call returns must be given back in one statement, or the leases of later messages would look lapsed.
 */
export class Batch {
	private parts: OtherMessage[][]
	private uncommitted: number
	private firstFailure: { error: unknown } | undefined

	constructor(messages: OtherMessage[]) {
		this.parts = [messages]
		this.uncommitted = messages.length
	}

	/** The failure of a batch whose messages have all been handled in smaller parts. */
	get failureOfNoMessage(): { error: unknown } | undefined {
		return this.uncommitted === 0 ? this.firstFailure : undefined
	}

	get current(): OtherMessage[] | undefined {
		return this.parts[0]
	}

	get hasWaitingParts(): boolean {
		return this.parts.length > 1
	}

	committed(): void {
		this.uncommitted -= this.parts.shift()!.length
	}

	/** A message of the current part could not be taken. */
	refused(): GivenBack[] {
		const part = this.parts.shift()!

		return part.length > 1 ? this.halve(part) : untried([...part, ...this.removeSuccessorsOf(part)])
	}

	failed(error: unknown, wasInterrupted: boolean): GivenBack[] {
		const part = this.parts.shift()!

		this.firstFailure ??= { error }
		if (isHalvedAfter(error, part, wasInterrupted)) return this.halve(part)
		if (isSnooze(error)) return [...part, ...this.parts.splice(0).flat()].map(message => failure(message, error))
		const others = asksToWait(error) ? this.parts.splice(0).flat() : this.removeSuccessorsOf(part)
		return [...part.map(message => failure(message, error)), ...untried(others, steeringOf(error)?.retryAfterMs)]
	}

	/**
	 * Gives up the messages that wait for the current part to end, except for the later ones of its own aggregates.
	 * Those cannot lapse while its transaction lasts, and giving them back would wait for that transaction.
	 */
	abandonWaiting(): GivenBack[] {
		const part = this.parts.shift()!
		const successors = this.removeSuccessorsOf(part)
		const others = this.abandon()

		this.parts = successors.length > 0 ? [part, successors] : [part]
		return others
	}

	abandon(): GivenBack[] {
		return untried(this.parts.splice(0).flat())
	}

	private halve(part: OtherMessage[]): GivenBack[] {
		const middle = Math.ceil(part.length / 2)
		const unchanged = part.map(readAgain)

		this.parts.unshift(unchanged.slice(0, middle), unchanged.slice(middle))
		return []
	}

	private removeSuccessorsOf(messages: OtherMessage[]): OtherMessage[] {
		const aggregates = new Set(messages.map(aggregateOf))
		const isSuccessor = (message: OtherMessage) => aggregates.has(aggregateOf(message))
		const successors = this.parts.flat().filter(isSuccessor)

		this.parts = this.parts.map(part => part.filter(each => !isSuccessor(each))).filter(part => part.length > 0)
		return successors
	}
}
