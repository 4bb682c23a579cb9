// The types of events and handlers. `Events` is always the application's map from event types to payload types.

interface EventFields {
	/** The kind of the aggregate, such as `order`. */
	aggregateType: string
	/** Events with the same aggregate type and id are handled in order. */
	aggregateId: string | number | bigint
	/** A UUID. By default, the database generates one. */
	eventId?: string | undefined
	/** NATS headers. A `traceparent` replaces the current trace. */
	headers?: Record<string, string> | undefined
	/** Your own version number of the aggregate. */
	aggregateVersion?: number | undefined
	/** Replaces the default NATS subject. */
	subject?: string | undefined
	/** The default is the current time. */
	occurredAt?: Date | undefined
	/** Holds the event back until this time. Later events of its aggregate wait behind it. */
	notBefore?: Date | undefined
	/** An event with a higher priority goes before those of other aggregates. */
	priority?: number | undefined
	/** The payload's media type. The default is `application/json`. */
	contentType?: string | undefined
	/** The absolute URI of the payload's schema. */
	dataschema?: string | undefined
	/** With `return`, an `eventId` that exists adds no event and is no error. */
	onConflict?: 'error' | 'return' | undefined
}

/** An event to enqueue. Its `eventType` decides the type of its `payload`, which must fit into JSON. */
export type NewEvent<Events> = {
	[Type in keyof Events & string]: EventFields & { eventType: Type; payload: Events[Type] }
}[keyof Events & string]

interface EnqueuedFields {
	eventId: string
	aggregateType: string
	aggregateId: string
	aggregateVersion: number | null
	headers: Record<string, string>
	/** Is null if the event has the default subject. */
	subject: string | null
	notBefore: Date | null
}

/** An event as a test lists it. If SQL has enqueued it as text or bytes, its payload is null. */
export type EnqueuedEvent<Events> = {
	[Type in keyof Events & string]: EnqueuedFields & { eventType: Type; payload: Events[Type] }
}[keyof Events & string]

interface MessageFields {
	/** Pass it to other services as an idempotency key, because a handler can run again. */
	eventId: string
	/** The producer's version number of the aggregate. */
	aggregateVersion: number | null
	/** All NATS headers, including those of CloudEvents. */
	headers: Record<string, string>
	/** The NATS subject. */
	subject: string
	/** The number of this attempt, from 1. */
	attempt: number
}

/** What the handler of an event type gets. */
export interface Message<Payload = unknown, Type extends string = string> extends MessageFields {
	eventType: Type
	aggregateType: string
	aggregateId: string
	/** Parsed JSON, with a string for each integer that would be rounded. Only a schema checks its type at run time. */
	payload: Payload
}

/** What the handler `otherwise` gets. A message without CloudEvents attributes has no type and no aggregate. */
export interface OtherMessage extends MessageFields {
	eventType: string | null
	aggregateType: string | null
	aggregateId: string | null
	/** Parsed JSON, or undefined if the body is not JSON. */
	payload: unknown
	/** The body, only if it is not JSON. */
	data?: Uint8Array
}

/**
 * Handles a message in the transaction `tx`, which commits when the handler resolves. If the handler throws, the
 * transaction rolls back, and the queue retries the message. If it returns a list, each member is awaited.
 * `signal` aborts if the transaction is lost or times out while the handler runs, and when a stop has run out of time.
 */
export type Handler<Received, Tx> = (message: Received, tx: Tx, signal: AbortSignal) => unknown

/**
 * Runs around each handler, inside its transaction. It gets the handler's one message, or those of its batch, before a
 * schema has checked them. It must await `next()` once, and must not swallow its error, or the attempt fails.
 */
export type Hook<Tx> = (
	messages: readonly [OtherMessage, ...OtherMessage[]],
	tx: Tx,
	next: () => Promise<void>,
) => unknown

/** A handler for each event type that the queue gets. */
export type Handlers<Events, Tx> = {
	[Type in keyof Events & string]?: Handler<Message<Events[Type], Type>, Tx>
}

/** What a batch holds: a message of one of these event types. A test of `eventType` narrows its `payload`. */
export type BatchMessage<Events, Type extends keyof Events & string = keyof Events & string> = {
	[Each in Type]: Message<Events[Each], Each>
}[Type]
