// The class that applications use.
import { savepointAdapter, type Adapter } from './adapter.js'
import { Deadlines } from './deadlines.js'
import { drain, explain } from './drain.js'
import type { Handler, Handlers, NewEvent, OtherMessage } from './events.js'
import { QueueLog, writeLog, type LogEntry, type Logger } from './log.js'
import { Queue, type AnyHandler, type QueueSetup } from './queue.js'
import * as sql from './sql.js'
import { MAX_TIMER_MS } from './timers.js'
import { withTrace, type OpenTelemetry } from './tracing.js'
import { QueueWorker, type Worker } from './worker.js'

export interface OutboxOptions {
	/** Gets the failures of workers. The default is `console`. */
	logger?: Logger | undefined
	/** Replaces `logger`, for a structured log. It gets each entry with the event's fields and the error's object. */
	onLog?: ((entry: LogEntry) => unknown) | undefined
	/**
	 * The module `@opentelemetry/api`. With it, events carry the active trace, each handler runs in a span and is
	 * measured, and polls are not traced.
	 */
	openTelemetry?: OpenTelemetry | undefined
}

export interface HandleOptions<Tx> {
	/**
	 * Handles the messages whose event type has no handler. `() => {}` ignores them.
	 * Without it they fail, so that an event waits for the deployment that knows its type.
	 */
	otherwise?: Handler<OtherMessage, Tx> | undefined
	/**
	 * With true, a structured CloudEvent looks like a binary one: its data is the payload, and its attributes are
	 * headers. With false, the payload is the whole envelope. So it is without the option, but a warning says so once.
	 */
	unwrapCloudEvents?: boolean | undefined
}

export interface WorkOptions<Tx> extends HandleOptions<Tx> {
	/**
	 * The most handlers that run at once, by default 4. The pool needs a connection for each, and one more.
	 * The worker lowers the number for a smaller pool. With Kysely and Prisma, the adapter must have got that pool.
	 */
	concurrency?: number | undefined
	/** How long an idle worker sleeps before it looks for messages again. The default is 100. */
	pollIntervalMs?: number | undefined
	/**
	 * How long a received message can wait for a connection, from 1,000. It does not limit the handler.
	 * The messages of a killed process return after this time. The default is 30,000.
	 */
	leaseMs?: number | undefined
	/**
	 * How long a handler may run. Then its transaction is ended, its signal aborts, and the attempt has failed.
	 * There is no default. Without it, a handler that has run for a minute is logged.
	 */
	timeoutMs?: number | undefined
}

export interface TestOptions<Tx> {
	/** The transaction in which the test is wrapped, if any. Each handler then runs in a savepoint of it. */
	transaction?: Tx | undefined
}

export interface DrainOptions<Tx> extends HandleOptions<Tx>, TestOptions<Tx> {}

const DAY_MS = 86_400_000

function checkRange(name: string, value: number, min: number, max: number): void {
	if (!Number.isInteger(value) || value < min || value > max) {
		throw new RangeError(`${name} must be an integer from ${min} to ${max}`)
	}
}

/** Refuses an instance of a class, whose other methods an event's type could name. */
function handlersByType<Tx>(handlers: object): Map<string | null, AnyHandler<Tx> | undefined> {
	const prototype: unknown = Object.getPrototypeOf(handlers)

	if (prototype !== null && Object.getPrototypeOf(prototype) !== null) {
		throw new TypeError('the handlers must be a plain object, such as { placed: event => billing.placed(event) }')
	}
	const entries = Object.entries(handlers).filter(([, value]) => typeof value === 'function')

	return new Map((entries as [string, AnyHandler<Tx>][]).map(([type, handler]) => [type, handler.bind(handlers)]))
}

/** The workers that share the pool of each adapter. */
const workersOf = new WeakMap<object, { concurrency: number; runningHandlers: number }[]>()
/** The adapters through which an event was enqueued outside a transaction. */
const warnedAdapters = new WeakSet<object>()

function runningHandlersOf(adapter: object): number {
	return workersOf.get(adapter)?.reduce((sum, worker) => sum + worker.runningHandlers, 0) ?? 0
}

/**
 * Enqueues events and handles queues, through one database client.
 *
 * @typeParam Events - a map from event types to payload types
 * @typeParam Tx - the client's transaction
 * @example
 * const outbox = new Outbox(pgAdapter(pool)).withEvents<{ placed: { total: number } }>()
 */
export class Outbox<Events = Record<string, unknown>, Tx = unknown> {
	constructor(
		private readonly adapter: Adapter<Tx>,
		private readonly options: OutboxOptions = {},
	) {}

	/** Returns an outbox for this map of events. Unlike type arguments of the constructor, it lets `Tx` be inferred. */
	withEvents<NewEvents>(): Outbox<NewEvents, Tx> {
		return new Outbox(this.adapter, this.options)
	}

	/** Adds an event to your transaction, and returns its id. The event is published if the transaction commits. */
	async enqueue(tx: Tx, event: NewEvent<Events>): Promise<string> {
		const headers = withTrace(this.options.openTelemetry, event.headers)
		const { statement, values } = sql.enqueue({ ...event, headers })
		const [row] = await this.adapter.query(tx, statement, values)

		if (!warnedAdapters.has(this.adapter) && this.adapter.isOutsideTransaction?.(tx)) {
			const message = `outbox: an event of type ${JSON.stringify(event.eventType)} was enqueued outside a ` +
				'transaction, so a rollback cannot undo it. Pass the transaction to enqueue(). This is logged once.'

			warnedAdapters.add(this.adapter)
			writeLog(this.options, { level: 'warn', message, eventType: event.eventType })
		}
		return sql.valueOf(row)
	}

	/**
	 * Starts to handle a queue in the background. Call it once for each queue in a process.
	 * The worker never ends by itself: it logs a lost database or a missing queue, and tries again each second.
	 */
	work(queue: string, handlers: Handlers<Events, Tx>, options: WorkOptions<Tx> = {}): Worker {
		const { concurrency = 4, pollIntervalMs = 100, leaseMs = 30_000, timeoutMs } = options

		checkRange('concurrency', concurrency, 1, 1000)
		checkRange('pollIntervalMs', pollIntervalMs, 1, DAY_MS)
		checkRange('leaseMs', leaseMs, 1000, DAY_MS)
		if (timeoutMs !== undefined) checkRange('timeoutMs', timeoutMs, 1, MAX_TIMER_MS)

		const deadlines = new Deadlines(this.adapter, this.options.openTelemetry, () => runningHandlersOf(this.adapter))
		const setup = this.setup(queue, this.adapter, handlers, options)
		const others = workersOf.get(this.adapter)?.filter(worker => worker.concurrency > 0) ?? []
		const taken = others.reduce((sum, worker) => sum + worker.concurrency, 0)
		// If possible, a connection stays free: to give messages back, and for a handler that queries outside its transaction.
		const room = Math.max((this.adapter.poolSize ?? Infinity) - 1 - taken, 1)
		const settings = { concurrency: Math.min(concurrency, room), pollIntervalMs, leaseMs, timeoutMs }
		const queryAlone = (statement: string) => deadlines.queryAlone(statement)
		const worker = new QueueWorker(new Queue({ ...setup, queryAlone }), deadlines, setup.log, settings)

		if (concurrency > room && (options.concurrency !== undefined || taken > 0)) setup.log.concurrencyLowered(room)
		workersOf.set(this.adapter, [...others, worker])
		return worker
	}

	/**
	 * For tests: handles all messages that are due, one after another, and returns their number.
	 * If a handler fails, the call records the attempt and throws the handler's error.
	 */
	drain(queue: string, handlers: Handlers<Events, Tx>, options: DrainOptions<Tx> = {}): Promise<number> {
		return drain(new Queue(this.setup(queue, this.testAdapter(options), handlers, options)))
	}

	/**
	 * For tests: stores an event in a queue as if NATS had delivered it. It returns the event's id, or null if the
	 * queue has had that event. The options of publishing, such as `notBefore`, have no effect.
	 */
	async putMessage(queue: string, event: NewEvent<Events>, options: TestOptions<Tx> = {}): Promise<string | null> {
		const [row] = await this.testAdapter(options).queryAlone(sql.putMessage(queue, event)).catch(explain)

		return sql.valueOf(row)
	}

	private testAdapter({ transaction }: TestOptions<Tx>): Adapter<Tx> {
		return transaction ? savepointAdapter(this.adapter, transaction) : this.adapter
	}

	private setup(
		name: string,
		adapter: Adapter<Tx>,
		handlers: Handlers<Events, Tx>,
		options: HandleOptions<Tx>,
	): QueueSetup<Tx> {
		return {
			name,
			adapter,
			queryAlone: statement => adapter.queryAlone(statement),
			handlers: handlersByType<Tx>(handlers),
			otherwise: options.otherwise,
			unwrapCloudEvents: options.unwrapCloudEvents,
			log: new QueueLog(this.options, name),
			openTelemetry: this.options.openTelemetry,
		}
	}
}
