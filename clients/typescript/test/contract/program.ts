// The program that the libraries' common suite drives. test/t/libraries/README.md says what it must do.
// It also runs on the library of the last release.
import { AsyncLocalStorage } from 'node:async_hooks'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import * as openTelemetry from '@opentelemetry/api'
import * as library from 'pg-outbox-client'
import type { Client, Setup } from './client.ts'
import { logging, print, printTelemetry, traceDriver } from './signals.ts'

interface Step {
	do: string
	text: string
	steps: Step[]
}

interface Events {
	run: { attempts: Step[][]; value?: unknown }
}

interface Context {
	message: library.Message<Events['run']>
	tx: unknown
	signal: AbortSignal
}

const setup = JSON.parse(process.argv[2]!) as Setup

if (setup.traceDriver) await traceDriver()
const { connect } = (await import(`./${setup.client}.ts`)) as { connect: (setup: Setup) => Client | Promise<Client> }
const client = await connect(setup)
const listenWith = typeof setup.listen === 'number' ? await directAdapter(setup.listen) : setup.listen
const hooks = setup.hooks ? [outerHook, innerHook] : undefined
const telemetry = setup.untraced ? {} : { openTelemetry }
const outbox = new library.Outbox(client.adapter, { ...logging, ...telemetry, listenWith, hooks })

/** What the step "request" leaves to a timer that is older than the worker. */
const requests: (() => void)[] = []

setInterval(() => requests.shift()?.(), 50)

async function directAdapter(port: number) {
	return (await connect({ ...setup, port, pooler: false })).adapter
}

async function runStep(step: Step, context: Context): Promise<void> {
	await actions[step.do]!(step, context)
}

async function runList(steps: Step[], context: Context): Promise<void> {
	for (const step of steps) await runStep(step, context)
}

function writeEffect(name: string, { aggregateId, eventId, attempt }: library.OtherMessage, tx: unknown) {
	return client.write(tx, { queue: setup.queue, aggregate: aggregateId!, event: eventId, attempt, name })
}

function write({ text }: Step, { message, tx }: Context) {
	return writeEffect(text, message, tx)
}

function carelessnessOf({ attempt, headers }: library.OtherMessage): string | undefined {
	return attempt === 1 ? headers.hook : undefined
}

async function outerHook(...[[message], tx, next]: Parameters<library.Hook<unknown>>): Promise<void> {
	await writeEffect('(', message, tx)
	await next()
	await writeEffect(')', message, tx)
	if (carelessnessOf(message) === 'fails') throw new Error('the hook fails')
}

async function innerHook(...[[message], tx, next]: Parameters<library.Hook<unknown>>): Promise<void> {
	await writeEffect('[', message, tx)
	if (carelessnessOf(message) === 'skips') return
	await (carelessnessOf(message) === 'swallows' ? next().catch(() => {}) : next())
	await writeEffect(']', message, tx)
}

function derive({ text }: Step, { message, tx }: Context) {
	return outbox.enqueue(tx, {
		aggregateType: 'invoice',
		aggregateId: message.aggregateId,
		eventType: text,
		payload: {},
		eventId: library.deriveId(message, text),
		onConflict: 'return',
		notBefore: new Date('2100-01-01T00:00Z'),
		occurredAt: new Date('2000-01-01T00:00Z'),
		subject: 'outbox.derived',
		priority: 5,
		aggregateVersion: 7,
		contentType: 'application/x+json',
		dataschema: 'urn:derived',
		headers: { a: 'b' },
	})
}

function enqueue(tx: unknown, eventType: string, { aggregateId }: Context['message'], payload = {}) {
	return outbox.enqueue(tx, { aggregateType: 'invoice', aggregateId, eventType, payload })
}

function note(text: string, { eventId, attempt }: Context['message']): void {
	print({ note: text, event: eventId, attempt })
}

async function repository({ steps }: Step, context: Context): Promise<unknown> {
	if (client.repository) return client.repository(context.tx, tx => runList(steps, { ...context, tx }))
	await client.sql(context.tx, 'BEGIN')
	try {
		await runList(steps, context)
		await client.sql(context.tx, 'COMMIT')
	} catch (error) {
		await client.sql(context.tx, 'ROLLBACK')
		throw error
	}
}

function request({ steps }: Step, context: Context): Promise<unknown> {
	const serve = () => client.transaction(tx => runList(steps, { ...context, tx }))

	return new Promise(resolve => requests.push(() => resolve(serve())))
}

const marks = new AsyncLocalStorage<true>()

function mark(): void {
	if (marks.getStore()) throw new Error('an earlier attempt has left its mark')
	marks.enterWith(true)
}

async function endChild(): Promise<void> {
	const child = spawn('sleep', ['600'])

	await once(child, 'spawn')
	child.kill('SIGTERM')
	await once(child, 'exit')
}

/** Each look at this error throws, except for the one that a promise needs. */
function oddError(): Error {
	function refuse(): never {
		throw new Error('this error cannot be read')
	}

	return new Proxy(new Error(), {
		get: (_, name) => (name === 'then' ? undefined : refuse()),
		has: refuse,
		ownKeys: refuse,
		getPrototypeOf: refuse,
		getOwnPropertyDescriptor: refuse,
	})
}

const actions: Record<string, (step: Step, context: Context) => unknown> = {
	write,
	add: write,
	repository,
	derive,
	request,
	sql: ({ text }, { tx }) => client.sql(tx, text),
	commit: (_, { tx }) => (client.commit ? client.commit(tx) : client.sql(tx, 'COMMIT')),
	rollback: (_, { tx }) => (client.rollback ? client.rollback(tx) : client.sql(tx, 'ROLLBACK')),
	reconnect: (_, { tx }) => client.reconnect?.(tx),
	enqueue: ({ text }, { tx, message }) => enqueue(tx, text, message),
	echo: ({ text }, { tx, message }) => enqueue(tx, text, message, { value: message.payload.value }),
	enqueue_nan: ({ text }, { tx, message }) => enqueue(tx, text, message, { value: NaN }),
	enqueue_outside: ({ text }, { message }) => enqueue(client.root, text, message),
	write_outside: ({ text }, { message }) => writeEffect(text, message, client.root),
	read_outside: () => client.sql(client.root, 'SELECT count(*) FROM effects'),
	meant: ({ steps }, context) => library.outsideTransaction(() => runList(steps, context)),

	list: ({ steps }, context) => runList(steps, context),
	all: ({ steps }, context) => Promise.all(steps.map(step => runStep(step, context))),
	detach: ({ steps }, context) => void runList(steps, context).catch(() => {}),
	unless: ({ text, steps }, context) => existsSync(`${setup.gates}/${text}`) || runList(steps, context),
	async try({ steps }, context) {
		for (const step of steps) await runStep(step, context).catch(() => {})
	},

	async wait({ text }) {
		while (!existsSync(`${setup.gates}/${text}`)) await sleep(50)
	},
	hang: () => new Promise(() => {}),
	async await_cancel(_, { message, signal }) {
		if (!signal.aborted) await once(signal, 'abort')
		note('cancelled', message)
		signal.throwIfAborted()
	},

	fail: ({ text }) => Promise.reject(new Error(text.replace('<nul>', '\0').replace('<surrogate>', '\ud83d'))),
	fail_oddly: () => Promise.reject(oddError()),
	retry_after: ({ text }) => Promise.reject(new library.RetryAfter(Number(text))),
	snooze: ({ text }) => Promise.reject(new library.Snooze(Number(text))),
	park: ({ text }) => Promise.reject(new library.Park(text)),
	wrap: ({ steps }, context) =>
		runList(steps, context).catch((cause: unknown) => Promise.reject(new Error('wrapped', { cause }))),
	group: ({ steps }, context) => Promise.any([runList(steps, context)]),
	spoil: (_, { message }) => message.payload.attempts.forEach(steps => steps.splice(0)),
	child: endChild,
	mark,
	note: ({ text }, { message }) => note(text, message),
	exit: () => process.kill(process.pid, 'SIGKILL'),
}

function* lazily(steps: Step[], context: Context): Generator<Promise<void>> {
	yield runList(steps, context)
}

function run(message: Context['message'], tx: unknown, signal: AbortSignal): unknown {
	const { attempts } = message.payload
	const steps = attempts[message.attempt - 1] ?? attempts.at(-1)!
	const context = { message, tx, signal }

	return steps[0]?.do === 'lazy' ? lazily(steps[0].steps, context) : runList(steps, context)
}

async function runBatch(messages: Context['message'][], tx: unknown, signal: AbortSignal): Promise<void> {
	print({ batch: messages.map(({ eventId }) => eventId) })
	for (const message of messages) await run(message, tx, signal)
}

async function runParcel(message: Context['message'], tx: unknown, signal: AbortSignal): Promise<void> {
	await writeEffect('p', message, tx)
	await run(message, tx, signal)
}

/** A batch has one handler, so there a parcel's registration has a schema that adds the step. */
const parcelSchema: library.StandardSchema<Events['run']> = {
	'~standard': {
		validate(payload) {
			const first = { do: 'write', text: 'p', steps: [] }

			return { value: { attempts: (payload as Events['run']).attempts.map(steps => [first, ...steps]) } }
		},
	},
}

function work(queue: string): library.Worker {
	const { concurrency, timeoutMs, pollMs, batchSize, lenient, parcels } = setup
	const options = { concurrency, leaseMs: 10_000, timeoutMs, pollIntervalMs: pollMs }
	const typed = outbox.withEvents<Events>()

	if (batchSize) {
		const ofParcels = parcels ? [{ eventType: 'run', aggregateType: 'parcel', schema: parcelSchema } as const] : []

		return typed.workInBatches(queue, runBatch, {
			...options,
			batchSize,
			eventTypes: ['run', ...ofParcels],
			ignoreOtherTypes: lenient,
		})
	}
	return typed.work(queue, { run }, {
		...options,
		byAggregateType: parcels ? { parcel: { run: runParcel } } : undefined,
		otherwise: lenient ? () => {} : undefined,
	})
}

/** Returns a function that prints the worker's state if it has changed. */
function probeOf(worker: library.Worker): () => void {
	let last = ''

	return () => {
		const state = { alive: worker.isAlive, ready: worker.isReady }

		if (JSON.stringify(state) !== last) print(state)
		last = JSON.stringify(state)
	}
}

function startRival(): void {
	try {
		outbox.work(setup.queue, { other() {} }, { otherwise() {} })
	} catch (error) {
		print({ refused: (error as Error).message })
	}
}

async function handleUntilStopped(): Promise<void> {
	const workers = [setup.queue, setup.secondQueue ?? []].flat().map(work)
	const probe = setup.probes ? probeOf(workers[0]!) : undefined

	if (setup.rival) startRival()
	if (probe) setInterval(probe, 50)
	await once(process, 'SIGTERM')
	await Promise.all(workers.map(worker => worker.stop({ abortAfterMs: 1000, rollBackAfterMs: 2000 })))
	probe?.()
}

async function listEvents(): Promise<void> {
	const rollBack = new Error('the test is over')

	await client.adapter.transaction('SELECT 1', async tx => {
		for (const n of [1, 2]) {
			const event = { aggregateType: 'order', aggregateId: setup.queue, eventType: `step${n}`, payload: { n } }

			await outbox.enqueue(tx, event)
		}
		const events = await outbox.enqueuedEvents(tx)

		print({ enqueued: events.map(({ eventType: type, aggregateId, payload }) => ({ type, aggregateId, payload })) })
		throw rollBack
	}).catch((error: Error) => error === rollBack || print({ refused: error.message }))
}

printTelemetry()
await (setup.listEvents ? listEvents() : handleUntilStopped())
process.exit(0)
