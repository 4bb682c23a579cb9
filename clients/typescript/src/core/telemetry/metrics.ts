// Counts and times the attempts, by OpenTelemetry's conventions for messaging.
import { typeOf } from '../errors.js'
import { attributesOf, SCOPE, type Meter, type OpenTelemetry } from './tracing.js'

const BUCKETS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]

function createInstruments(meter: Meter) {
	return {
		consumed: meter.createCounter('messaging.client.consumed.messages', { unit: '{message}' }),
		duration: meter.createHistogram('messaging.process.duration', {
			unit: 's',
			advice: { explicitBucketBoundaries: BUCKETS },
		}),
	}
}

const instrumentsOf = new WeakMap<Meter, ReturnType<typeof createInstruments>>()

/** Records an attempt that has reached its handler. */
export function measure(
	api: OpenTelemetry,
	queue: string,
	messageCount: number,
	seconds: number,
	failure?: { error: unknown },
): void {
	// The application can register its provider after the worker has started, so the meter is not kept.
	const meter = api.metrics?.getMeter(SCOPE)

	if (!meter) return
	const instruments = instrumentsOf.get(meter) ?? createInstruments(meter)
	const attributes = attributesOf(queue)

	instrumentsOf.set(meter, instruments)
	if (messageCount > 0) instruments.consumed.add(messageCount, attributes)
	instruments.duration.record(seconds, failure ? { ...attributes, 'error.type': typeOf(failure.error) } : attributes)
}
