// Prints the library's log, spans and measurements, as the suite expects them.
import { createRequire } from 'node:module'
import { metrics, SpanStatusCode, type Meter } from '@opentelemetry/api'
import { NodeTracerProvider, type SpanProcessor } from '@opentelemetry/sdk-trace-node'
import type { LogEntry, OutboxOptions } from 'pg-outbox-client'

export function print(line: object): void {
	process.stdout.write(`${JSON.stringify(line)}\n`)
}

function messageOf(error: unknown): string | undefined {
	try {
		return error instanceof Error ? error.message : undefined
	} catch {
		return undefined
	}
}

function onLog({ level, message, error, ...fields }: LogEntry): void {
	print({ log: level === 'warn' ? 'warning' : level, text: message, ...fields, error: messageOf(error) })
}

/** Only a logger gets the worker's start and stop. */
export const logging: OutboxOptions = {
	onLog,
	logger: {
		error: message => onLog({ level: 'error', message }),
		warn: message => onLog({ level: 'warn', message }),
		info: message => print({ info: message }),
	},
}

/** The instrumentation changes node-postgres when CommonJS loads it, so that must come before any import of it. */
export async function traceDriver(): Promise<void> {
	const { PgInstrumentation } = await import('@opentelemetry/instrumentation-pg')

	new PgInstrumentation().enable()
	createRequire(import.meta.url)('pg')
}

export function printTelemetry(): void {
	const printer: SpanProcessor = {
		onStart() {},
		onEnd(span) {
			if (span.instrumentationScope.name !== 'pg-outbox-client') return print({ driver_span: span.name })
			const failed = span.status.code === SpanStatusCode.ERROR
			const links = span.links.map(({ context }) => context.traceId)

			print({ span: span.name, trace: span.spanContext().traceId, failed, attributes: span.attributes, links })
		},
		forceFlush: () => Promise.resolve(),
		shutdown: () => Promise.resolve(),
	}
	const printing = (metric: string) => (value: number, attributes?: object) => print({ metric, value, attributes })
	const meter: Partial<Meter> = {
		createCounter: name => ({ add: printing(name) }),
		createHistogram: name => ({ record: printing(name) }),
	}

	new NodeTracerProvider({ spanProcessors: [printer] }).register()
	metrics.setGlobalMeterProvider({ getMeter: () => meter as Meter })
}
