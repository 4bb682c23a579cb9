// Refuses the options that the library cannot honour.
import type { NewEvent } from './core/message.js'
import type { OpenTelemetry } from './core/telemetry/tracing.js'
import type { DrainInBatchesOptions, DrainOptions, OutboxOptions, TestOptions } from './options.js'
import type { WorkInBatchesOptions, WorkOptions } from './options.js'

/** The compiler holds that such a table has exactly the names of the type. */
type Names<Options> = Record<keyof Options, true>

/** A test may share its options with the worker, and these have no meaning for it. */
const SCHEDULING = { concurrency: true, pollIntervalMs: true, leaseMs: true, timeoutMs: true } as const
const SINGLY = { byAggregateType: true, otherwise: true } as const
const BATCHES = { eventTypes: true, ignoreOtherTypes: true, batchSize: true } as const
const DRAIN = { ...SCHEDULING, transaction: true } as const

const KNOWN = {
	'new Outbox()': {
		logger: true,
		onLog: true,
		openTelemetry: true,
		listenWith: true,
		hooks: true,
	} satisfies Names<OutboxOptions>,
	'work()': { ...SINGLY, ...SCHEDULING } satisfies Names<WorkOptions<never>>,
	'workInBatches()': { ...BATCHES, ...SCHEDULING } satisfies Names<WorkInBatchesOptions<never>>,
	'drain()': { ...SINGLY, ...DRAIN } satisfies Names<DrainOptions<never>>,
	'drainInBatches()': { ...BATCHES, ...DRAIN } satisfies Names<DrainInBatchesOptions<never, never>>,
	'putMessage()': { transaction: true } satisfies Names<TestOptions<never>>,
	'an event': {
		aggregateType: true,
		aggregateId: true,
		eventType: true,
		payload: true,
		eventId: true,
		headers: true,
		aggregateVersion: true,
		subject: true,
		occurredAt: true,
		notBefore: true,
		priority: true,
		contentType: true,
		dataschema: true,
		onConflict: true,
	} satisfies Names<NewEvent<{ any: unknown }>>,
}

export function checkOptions(call: keyof typeof KNOWN, options: object): void {
	for (const [name, value] of Object.entries(options)) {
		if (value === undefined || name in KNOWN[call]) continue
		const known = Object.keys(KNOWN[call]).join(', ')

		throw new TypeError(`${call} has no option "${name}". Remove it, or use one of these: ${known}.`)
	}
}

export function checkOutbox(options: OutboxOptions<never>): void {
	checkOptions('new Outbox()', options)
	if (options.listenWith && !options.listenWith.openListener) {
		throw new TypeError('"listenWith" cannot listen. Pass pgAdapter() or postgresAdapter(), or false to poll.')
	}
}

/** Handlers need the whole module. Its default export serves only enqueue(). */
export function checkOpenTelemetry(api: OpenTelemetry | undefined): void {
	if (api && !('ROOT_CONTEXT' in api && typeof api.trace?.setSpan === 'function')) {
		throw new TypeError('"openTelemetry" needs all of @opentelemetry/api 1.x: use "import * as".')
	}
}
