// Passes the messages of a transaction to the application's handlers, by their event types.
import type { Handler, OtherMessage } from '../core/message.js'

export type Dispatch<Tx> = Handler<OtherMessage[], Tx>
type AnyHandler<Tx> = Handler<OtherMessage, Tx>

function checkPayload({ eventType, payload }: OtherMessage): void {
	if (payload === undefined) {
		throw new Error(`the payload of this event of type ${JSON.stringify(eventType)} is not JSON`)
	}
}

/** Refuses an instance of a class, whose other methods an event's type could name. */
function handlersByType<Tx>(handlers: object): Map<string | null, AnyHandler<Tx>> {
	const prototype: unknown = Object.getPrototypeOf(handlers)

	if (prototype !== null && Object.getPrototypeOf(prototype) !== null) {
		throw new TypeError('the handlers must be a plain object, such as { placed: event => billing.placed(event) }')
	}
	const entries = Object.entries(handlers).filter(([, value]) => typeof value === 'function')

	return new Map((entries as [string, AnyHandler<Tx>][]).map(([type, handler]) => [type, handler.bind(handlers)]))
}

/** The result takes one message at a time. */
export function dispatchByType<Tx>(handlers: object, otherwise: AnyHandler<Tx> | undefined): Dispatch<Tx> {
	const byType = handlersByType<Tx>(handlers)

	return (messages, tx, signal) => {
		const message = messages[0]!
		const handler = byType.get(message.eventType)

		if (handler) {
			checkPayload(message)
			return handler(message, tx, signal)
		}
		if (otherwise) return otherwise(message, tx, signal)
		const type = JSON.stringify(message.eventType)
		throw new Error(`event type ${type} has no handler: add one, or the option "otherwise"`)
	}
}

export function dispatchBatch<Tx>(
	handler: Dispatch<Tx>,
	eventTypes: readonly string[],
	ignoreOtherTypes: boolean,
): Dispatch<Tx> {
	if (!Array.isArray(eventTypes) || eventTypes.length === 0) {
		throw new TypeError("eventTypes must list the types of the handler's events, such as ['placed']")
	}
	const types = new Set<string | null>(eventTypes)

	return (messages, tx, signal) => {
		const known = messages.filter(({ eventType }) => types.has(eventType))
		const other = messages.find(({ eventType }) => !types.has(eventType))

		if (other && !ignoreOtherTypes) {
			const type = JSON.stringify(other.eventType)

			throw new Error(`event type ${type} has no handler: add it to "eventTypes", or set "ignoreOtherTypes"`)
		}
		known.forEach(checkPayload)
		return known.length > 0 ? handler(known, tx, signal) : undefined
	}
}
