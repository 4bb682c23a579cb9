// Finds the application's handler for the messages of a transaction, by their event types and aggregate types.
import { types } from 'node:util'
import type { EventChoice } from '../core/choice.js'
import type { Handler, OtherMessage } from '../core/message.js'
import { checkIsSchema, validate, type StandardSchema } from '../core/schema.js'

/** A handler with its messages. */
export interface HandlerCall<Tx> {
	messages: OtherMessage[]
	run(tx: Tx, signal: AbortSignal): unknown
}

/** Returns undefined if no handler wants the messages. It reports those that have no registration, and don't fail. */
export type Dispatch<Tx> = (
	messages: OtherMessage[],
	onIgnored: (message: OtherMessage) => void,
) => HandlerCall<Tx> | undefined

/** The application's function for each pair of an event type and an aggregate type. The keys only serve comparisons. */
export type Registered = Map<string, unknown>

export interface Dispatcher<Tx> {
	dispatch: Dispatch<Tx>
	registered: Registered
}

type AnyHandler<Tx> = Handler<OtherMessage, Tx>

/** Holds a value for an event type, either of one aggregate type or of all. */
class Registry<Value> {
	private readonly byEventType = new Map<string | null, Map<string | null | undefined, Value>>()

	set(eventType: string, aggregateType: string | undefined, value: Value): void {
		if (!this.byEventType.has(eventType)) this.byEventType.set(eventType, new Map())
		this.byEventType.get(eventType)!.set(aggregateType, value)
	}

	get(eventType: string, aggregateType: string | undefined): Value | undefined {
		return this.byEventType.get(eventType)?.get(aggregateType)
	}

	/** Returns the most exact registration for the message. */
	find({ eventType, aggregateType }: OtherMessage): Value | undefined {
		const byAggregateType = this.byEventType.get(eventType)

		return byAggregateType?.get(aggregateType) ?? byAggregateType?.get(undefined)
	}

	toRegistered(functionOf: (value: Value) => unknown): Registered {
		const registered: Registered = new Map()

		for (const [eventType, byAggregateType] of this.byEventType) {
			for (const [aggregateType, value] of byAggregateType) {
				registered.set(JSON.stringify([eventType, aggregateType]), functionOf(value))
			}
		}
		return registered
	}

	/** The error names the aggregate type if the event type has a handler for another. */
	noHandler({ eventType, aggregateType }: OtherMessage, remedy: string): Error {
		const aggregate = this.byEventType.has(eventType) ? ` for aggregate type ${JSON.stringify(aggregateType)}` : ''

		return new Error(`event type ${JSON.stringify(eventType)} has no handler${aggregate}: ${remedy}`)
	}
}

function checkPayload({ eventType, payload }: OtherMessage): void {
	if (payload === undefined) {
		throw new Error(`the payload of this event of type ${JSON.stringify(eventType)} is not JSON`)
	}
}

function refuseGenerator(name: string, handler: unknown): void {
	if (types.isGeneratorFunction(handler)) {
		throw new TypeError(`${name} is a generator, so its code would never run. Make it an async function.`)
	}
}

function isPlain(value: unknown): boolean {
	const prototype: unknown = Object.getPrototypeOf(value)

	return prototype === null || Object.getPrototypeOf(prototype) === null
}

/** If anything else were skipped, its events would go to a less exact handler. */
function hasOnlyHandlers(handlers: object | undefined): boolean {
	const isHandler = (value: unknown) => value === undefined || typeof value === 'function'

	return handlers != null && isPlain(handlers) && Object.values(handlers).every(isHandler)
}

/** A handler, and the object that is its `this`. */
type Method<Tx> = [handler: AnyHandler<Tx>, owner: object | undefined]

/** Refuses an instance of a class, whose other methods an event's type could name. */
function register<Tx>(registry: Registry<Method<Tx>>, handlers: object, aggregateType?: string): void {
	if (!isPlain(handlers)) {
		throw new TypeError('the handlers must be a plain object, such as { placed: event => billing.placed(event) }')
	}
	for (const [eventType, handler] of Object.entries(handlers)) {
		if (typeof handler !== 'function') continue
		refuseGenerator(`the handler "${eventType}"`, handler)
		registry.set(eventType, aggregateType, [handler as AnyHandler<Tx>, handlers])
	}
}

/** The result takes one message at a time. */
export function dispatchByType<Tx>(
	handlers: object,
	byAggregateType: Record<string, object>,
	otherwise: AnyHandler<Tx> | undefined,
): Dispatcher<Tx> {
	const registry = new Registry<Method<Tx>>()

	if (!isPlain(byAggregateType) || !Object.values(byAggregateType).every(hasOnlyHandlers)) {
		throw new TypeError('byAggregateType needs plain objects of functions, such as { parcel: { cancelled } }')
	}
	refuseGenerator('"otherwise"', otherwise)
	register(registry, handlers)
	for (const [aggregateType, own] of Object.entries(byAggregateType)) register(registry, own, aggregateType)

	const dispatch: Dispatch<Tx> = (messages, onIgnored) => {
		const message = messages[0]!
		const found = registry.find(message)
		const [handler, owner] = found ?? [otherwise, undefined]

		if (!handler) throw registry.noHandler(message, 'add one, or the option "otherwise"')
		if (found) checkPayload(message)
		else onIgnored(message)
		return { messages, run: (tx, signal) => handler.call(owner, message, tx, signal) }
	}
	const registered = registry.toRegistered(([handler]) => handler)

	if (otherwise) registered.set('otherwise', otherwise)
	return { dispatch, registered }
}

interface Registration {
	schema?: StandardSchema | undefined
	/** Is true for an event type that is listed as a string. Those may repeat. */
	isString: boolean
}

function checkChoice({ eventType, aggregateType, schema, ...others }: EventChoice): void {
	const isValid = typeof eventType === 'string' && (aggregateType === undefined || typeof aggregateType === 'string')

	if (!isValid || Object.keys(others).length > 0) {
		throw new TypeError('an object in eventTypes has "eventType", and maybe "aggregateType" and "schema"')
	}
	if (schema !== undefined) checkIsSchema(schema)
}

function registryOf(eventTypes: readonly (string | EventChoice)[]): Registry<Registration> {
	const registry = new Registry<Registration>()

	for (const entry of eventTypes) {
		const isString = Object(entry) !== entry
		const choice = isString ? { eventType: entry as string } : (entry as EventChoice)
		const earlier = registry.get(choice.eventType, choice.aggregateType)

		if (!isString) checkChoice(choice)
		if (earlier && !(earlier.isString && isString)) {
			throw new TypeError(`eventTypes has two equally exact entries for ${JSON.stringify(choice.eventType)}`)
		}
		registry.set(choice.eventType, choice.aggregateType, { schema: choice.schema, isString })
	}
	return registry
}

export function dispatchBatch<Tx>(
	handler: Handler<OtherMessage[], Tx>,
	eventTypes: readonly (string | EventChoice)[],
	ignoreOtherTypes: boolean,
): Dispatcher<Tx> {
	refuseGenerator('the handler', handler)
	if (!Array.isArray(eventTypes) || eventTypes.length === 0) {
		throw new TypeError("eventTypes must list the types of the handler's events, such as ['placed']")
	}
	const registry = registryOf(eventTypes)

	async function validateAndHandle(messages: OtherMessage[], tx: Tx, signal: AbortSignal): Promise<unknown> {
		const valid: OtherMessage[] = []

		for (const message of messages) {
			const schema = registry.find(message)?.schema

			valid.push(schema ? await validate(schema, message) : message)
		}
		return handler(valid, tx, signal)
	}

	const dispatch: Dispatch<Tx> = (messages, onIgnored) => {
		const known = messages.filter(message => registry.find(message))
		const others = messages.filter(message => !registry.find(message))

		if (others[0] && !ignoreOtherTypes) {
			throw registry.noHandler(others[0], 'add it to "eventTypes", or set "ignoreOtherTypes"')
		}
		others.forEach(onIgnored)
		known.forEach(checkPayload)
		if (known.length > 0) return { messages: known, run: (tx, signal) => validateAndHandle(known, tx, signal) }
	}
	return { dispatch, registered: registry.toRegistered(() => handler) }
}
