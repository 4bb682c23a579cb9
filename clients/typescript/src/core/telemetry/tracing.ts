// Carries a W3C trace context from producers to handlers.
import { describe, typeOf } from '../errors.js'
import type { OtherMessage } from '../message.js'
import { isSnooze } from '../steering.js'

type Headers = Record<string, string>

interface Span {
	setStatus(status: { code: number; message?: string }): unknown
	setAttribute?(name: string, value: string): unknown
	end(): void
}

export interface Meter {
	createCounter(name: string, options: object): { add(value: number, attributes: Record<string, string>): void }
	createHistogram(name: string, options: object): { record(value: number, attributes: Record<string, string>): void }
}

/** The part of OpenTelemetry's API that is used. Pass the module: `import * as api from '@opentelemetry/api'`. */
export interface OpenTelemetry {
	ROOT_CONTEXT: unknown
	context: {
		active(): unknown
		with(context: unknown, work: () => Promise<void>): Promise<void>
	}
	propagation: {
		inject(context: unknown, headers: Headers): void
		extract(context: unknown, headers: Headers): unknown
	}
	trace: {
		getTracer(name: string): { startSpan(name: string, options: object, context: unknown): Span }
		setSpan(context: unknown, span: Span): unknown
		getSpanContext?(context: unknown): object | undefined
	}
	metrics?: { getMeter(name: string): Meter }
}

export const SCOPE = 'pg-outbox-client'
const SUPPRESS_TRACING = Symbol.for('OpenTelemetry SDK Context Key SUPPRESS_TRACING')
const SPAN_KIND_CONSUMER = 4
const SPAN_STATUS_ERROR = 2
const TRACEPARENT = /^00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}$/

function currentTrace(api: OpenTelemetry | undefined): Headers {
	const injected: Headers = {}

	api?.propagation.inject(api.context.active(), injected)
	const { traceparent, tracestate } = injected
	if (!traceparent || !TRACEPARENT.test(traceparent)) return {}
	// Baggage is left out, because an event is kept much longer than a request.
	return tracestate ? { traceparent, tracestate } : { traceparent }
}

/** Adds the current trace to an event's headers, unless they name one. */
export function withTrace(api: OpenTelemetry | undefined, headers: Headers | undefined): Headers | undefined {
	if (!api || Object.keys(headers ?? {}).some(key => /^trace(parent|state)$/i.test(key))) return headers
	return { ...headers, ...currentTrace(api) }
}

/** Returns the trace that a handler's events continue. PostgreSQL would refuse an invalid one. */
export function traceparentFor(api: OpenTelemetry | undefined, messages: OtherMessage[]): string | undefined {
	const ofMessage = messages.length === 1 ? messages[0]!.headers.traceparent : undefined
	const traceparent = currentTrace(api).traceparent ?? ofMessage

	return typeof traceparent === 'string' && TRACEPARENT.test(traceparent) ? traceparent : undefined
}

/** Keeps the instrumentation of the database client from tracing the library's own statements. */
export async function untraced<Result>(api: OpenTelemetry | undefined, work: () => Promise<Result>): Promise<Result> {
	const root = api?.ROOT_CONTEXT as { setValue?(key: symbol, value: unknown): unknown } | undefined
	let result!: Result

	if (!api || !root?.setValue) return work()
	await api.context.with(root.setValue(SUPPRESS_TRACING, true), async () => {
		result = await work()
	})
	return result
}

/** Returns what OpenTelemetry's conventions for messaging want on both spans and measurements. */
export function attributesOf(queue: string): Record<string, string> {
	return {
		'messaging.system': 'outbox',
		'messaging.operation.name': 'process',
		'messaging.operation.type': 'process',
		'messaging.destination.name': queue,
	}
}

interface SpanStart {
	parent: unknown
	attributes: object
	links?: object[]
}

/** The span of a message continues the producer's trace. */
export function spanOfMessage(api: OpenTelemetry, { headers, eventId }: OtherMessage): SpanStart {
	const parent = api.propagation.extract(api.ROOT_CONTEXT, headers)

	return { parent, attributes: { 'messaging.message.id': eventId } }
}

/** The span of a batch begins a trace, and has a link to that of each message. */
export function spanOfBatch(api: OpenTelemetry, messages: OtherMessage[]): SpanStart {
	const links = messages.flatMap(message => {
		const { parent, attributes } = spanOfMessage(api, message)
		const context = api.trace.getSpanContext?.(parent)

		return context ? [{ context, attributes }] : []
	})

	return { parent: api.ROOT_CONTEXT, attributes: { 'messaging.batch.message_count': messages.length }, links }
}

export async function inSpan(api: OpenTelemetry, queue: string, start: SpanStart, work: () => Promise<void>) {
	const { parent, links } = start
	const options = { kind: SPAN_KIND_CONSUMER, attributes: { ...attributesOf(queue), ...start.attributes }, links }
	const span = api.trace.getTracer(SCOPE).startSpan(`process ${queue}`, options, parent)

	try {
		await api.context.with(api.trace.setSpan(parent, span), work)
	} catch (error) {
		if (isSnooze(error)) throw error
		span.setStatus({ code: SPAN_STATUS_ERROR, message: describe(error) })
		span.setAttribute?.('error.type', typeOf(error))
		throw error
	} finally {
		span.end()
	}
}
