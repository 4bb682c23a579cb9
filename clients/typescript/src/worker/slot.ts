// Runs one handler at a time, and decides what goes back to the queue after each attempt.
import { ALREADY_TAKEN, codeOf, isDeadlock, SERIALIZATION_FAILURE } from '../core/errors.js'
import type { OtherMessage } from '../core/message.js'
import { asksToWait, isSnooze, steeringOf } from '../core/steering.js'
import { Attempt, type AttemptSetup } from '../executor/attempt.js'
import { Batch } from '../executor/batch.js'
import type { BatchPause } from './batch-pause.js'
import type { GiveBacks } from './give-backs.js'

/** After so many attempts in a row, a connection returns to its pool, and a pooler can give its session to others. */
const MAX_IN_A_ROW = 32

/** A message or a batch for one handler. */
export interface Received {
	messages: OtherMessage[]
	receivedAt: number
}

/** What the slots of a worker share. */
export interface SlotSetup<Tx> extends AttemptSetup<Tx> {
	giveBacks: GiveBacks<Tx>
	batchPause: BatchPause
	leaseMs: number
	isStopping(): boolean
	/** Removes the next message that waits for a slot, unless that is a batch. */
	takeSingle(): Received | undefined
	onCommitted(): void
	onBatchDeadlocked(): void
	/** Makes the worker's loop send the give-backs. */
	wake(): void
	onDatabaseFailed(error: unknown): void
}

export class Slot<Tx> {
	attempt: Attempt<Tx> | undefined
	/** The time at which the current messages were received. */
	receivedAt = 0
	/** It may have begun with the commit of the current one, so it must run even after a stop. */
	private next: Attempt<Tx> | undefined
	private claims = 0

	constructor(private readonly setup: SlotSetup<Tx>) {}

	/**
	 * Resolves when each of the messages has been committed, or is among the give-backs. That also holds for the
	 * further messages that it takes. It never rejects.
	 */
	async handle({ messages, receivedAt }: Received): Promise<void> {
		const { giveBacks, log } = this.setup
		const batch = new Batch(messages)

		this.receivedAt = receivedAt
		while (batch.current && !this.setup.isStopping()) {
			await this.tryPart(batch, this.newAttempt(batch.current, batch))
		}
		if (batch.current) giveBacks.add(batch.abandon())
		if (batch.failureOfNoMessage) log.failedOnlyTogether(messages, batch.failureOfNoMessage.error)

		for (let attempt = this.takeNext(); attempt; attempt = this.takeNext()) {
			if (this.setup.isStopping()) attempt.forbidToBegin()
			await this.tryPart(new Batch(attempt.messages), attempt)
		}
	}

	private newAttempt(messages: OtherMessage[], batch?: Batch): Attempt<Tx> {
		const isLast = messages.length === 1 && !batch?.hasWaitingParts

		return new Attempt(this.setup, messages, () => (isLast ? this.claimNext() : undefined))
	}

	private claimNext(): Attempt<Tx> | undefined {
		const waiting = ++this.claims % MAX_IN_A_ROW === 0 ? undefined : this.setup.takeSingle()

		if (!waiting) return undefined
		this.receivedAt = waiting.receivedAt
		this.next = this.newAttempt(waiting.messages)
		return this.next
	}

	/**
	 * Returns the attempt that the last commit was to begin. Unless it has got that connection, the answer may have
	 * been lost, and a session may have its transaction. So that session is ended, and a new attempt has another key.
	 */
	private takeNext(): Attempt<Tx> | undefined {
		const { next } = this

		this.next = undefined
		if (!next || next.session.isReported) return next
		this.setup.watchdog.endIfLeft(next)
		return this.newAttempt(next.messages)
	}

	private async tryPart(batch: Batch, attempt: Attempt<Tx>): Promise<void> {
		const timer = batch.hasWaitingParts ? this.giveBackInTime(batch) : undefined

		this.attempt = attempt
		try {
			await attempt.run()
			batch.committed()
			this.setup.onCommitted()
		} catch (error) {
			if (attempt.wasCalledOff) this.setup.giveBacks.add(batch.abandon())
			else if (attempt.hasBegun) this.handlerFailed(batch, attempt, error)
			else this.couldNotBegin(batch, error)
			this.setup.wake()
		} finally {
			clearTimeout(timer)
			this.attempt = undefined
		}
	}

	/** The parts that wait for the current one would lose an attempt when their lease lapses, so they go back first. */
	private giveBackInTime(batch: Batch): NodeJS.Timeout | undefined {
		const leftMs = this.receivedAt + this.setup.leaseMs / 2 - performance.now()
		const giveBack = () => {
			this.setup.giveBacks.add(batch.abandonWaiting())
			this.setup.wake()
		}

		if (leftMs > 0) return setTimeout(giveBack, leftMs)
		giveBack()
	}

	private couldNotBegin(batch: Batch, error: unknown): void {
		const { giveBacks } = this.setup
		const code = codeOf(error)

		if (code === ALREADY_TAKEN) return giveBacks.add(batch.refused())
		giveBacks.add(batch.abandon())
		if (code !== SERIALIZATION_FAILURE && !this.setup.isStopping()) this.setup.onDatabaseFailed(error)
	}

	private handlerFailed(batch: Batch, attempt: Attempt<Tx>, error: unknown): void {
		const { giveBacks, batchPause, log } = this.setup

		// During a pause, a single message can be the victim of a batch that still runs.
		if (isDeadlock(error) && (attempt.messages.length > 1 || batchPause.isActive)) {
			if (attempt.messages.length > 1) this.setup.onBatchDeadlocked()
			log.batchDeadlocked(attempt.messages, error)
			// No message is guilty, and each half could deadlock again. So Park holds only for a single message.
			const isObeyed = attempt.messages.length > 1 ? asksToWait(error) : steeringOf(error) !== undefined
			if (!isObeyed) return giveBacks.add(batch.abandon())
		}
		const isExcused = attempt.wasAskedToStop && !steeringOf(error)
		const given = isExcused ? batch.abandon() : batch.failed(error, attempt.wasInterrupted)

		// Nothing is given back for a batch that is halved. Its guilty message will fail again, alone.
		if (given.length > 0 && !isSnooze(error)) attempt.messages.forEach(message => log.handlerFailed(message, error))
		giveBacks.add(given)
	}
}
