// The steps of a queue's loop: receive, take and handle, and give back. Workers and drain() share them.
import type { Adapter } from './adapter.js'
import { codeOf, UNTRANSLATABLE_CHARACTER } from './errors.js'
import type { Handler, OtherMessage } from './events.js'
import type { QueueLog } from './log.js'
import { measure } from './metrics.js'
import type { Session, WatchedSession } from './session.js'
import * as sql from './sql.js'
import { isStructured, unwrap } from './structured.js'
import { inSpan, traceparentFor, type OpenTelemetry } from './tracing.js'

export type AnyHandler<Tx> = Handler<OtherMessage, Tx>

export interface QueueSetup<Tx> {
	name: string
	adapter: Adapter<Tx>
	/** Runs the library's own statements. A worker gives them a deadline. */
	queryAlone: (statement: string) => Promise<object[]>
	handlers: Map<string | null, AnyHandler<Tx> | undefined>
	otherwise: AnyHandler<Tx> | undefined
	unwrapCloudEvents: boolean | undefined
	log: QueueLog
	openTelemetry: OpenTelemetry | undefined
}

export class Queue<Tx> {
	constructor(private readonly setup: QueueSetup<Tx>) {}

	async receive(count: number, leaseMs: number): Promise<OtherMessage[]> {
		const rows = await this.setup.queryAlone(sql.receive(this.setup.name, count, leaseMs))

		return rows.map(sql.messageOf)
	}

	/** Runs an attempt in its span, and measures it if it has reached the handler. */
	async observe(attempt: { message: OtherMessage; hasBegun: boolean }, run: () => Promise<void>): Promise<void> {
		const { name, openTelemetry } = this.setup
		const startedAt = performance.now()
		let failure

		if (!openTelemetry) return run()
		try {
			await inSpan(openTelemetry, name, attempt.message, run)
		} catch (error) {
			failure = { error }
			throw error
		} finally {
			if (attempt.hasBegun) measure(openTelemetry, name, (performance.now() - startedAt) / 1000, failure)
		}
	}

	/** Takes the message, and runs the work in the same transaction. */
	async take(message: OtherMessage, work: (tx: Tx) => Promise<void>, lockKey?: number, session?: Session) {
		const { name, adapter, openTelemetry } = this.setup
		const statement = sql.take(name, message.eventId, traceparentFor(openTelemetry, message), lockKey)

		await adapter.transaction(statement, work, session)
	}

	/** The writes that a handler has begun, but has not awaited, still get into its transaction. */
	async callHandler(received: OtherMessage, tx: Tx, signal: AbortSignal, session: WatchedSession): Promise<void> {
		const message = this.copyForHandler(received)

		await this.handlerOf(message)(message, tx, signal)
		await session.untilIdle()
	}

	async giveBack(given: sql.GivenBack[]): Promise<void> {
		const { name, queryAlone, log } = this.setup
		const toPark = given.filter(({ park }) => park)
		const mayPark = toPark.length === 0 || (await queryAlone(sql.CAN_PARK)).length > 0
		const messages = mayPark ? given : given.map(each => ({ ...each, park: false }))

		try {
			await queryAlone(sql.giveBack(name, messages))
		} catch (error) {
			if (codeOf(error) !== UNTRANSLATABLE_CHARACTER) throw error
			// The database's encoding lacks a character of an error.
			const inAscii = messages.map(each => ({ ...each, error: each.error?.replace(/\P{ASCII}/gu, '?') ?? null }))
			await queryAlone(sql.giveBack(name, inAscii))
		}
		if (!mayPark) toPark.forEach(({ message }) => log.cannotPark(message))
	}

	/** The handler gets a copy, so that it cannot change what is given back. */
	private copyForHandler(message: OtherMessage): OtherMessage {
		const { unwrapCloudEvents, log } = this.setup

		if (unwrapCloudEvents !== false && isStructured(message)) {
			if (unwrapCloudEvents) return unwrap(message)
			log.handlerGotEnvelope(message)
		}
		return { ...message }
	}

	private handlerOf({ eventType, payload }: OtherMessage): AnyHandler<Tx> {
		const { handlers, otherwise } = this.setup
		const handler = handlers.get(eventType)
		const type = JSON.stringify(eventType)

		if (handler && payload === undefined) throw new Error(`the payload of this event of type ${type} is not JSON`)
		if (handler) return handler
		if (otherwise) return otherwise
		throw new Error(`event type ${type} has no handler: add one, or the option "otherwise"`)
	}
}
