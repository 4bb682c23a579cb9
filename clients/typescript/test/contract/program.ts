// The program that the libraries' common suite drives. test/t/libraries/README.md says what it must do.
// It also runs on the library of 1.6.0, which ignores the options that it lacks.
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
	run: { attempts: Step[][] }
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
const outbox = new library.Outbox(client.adapter, { ...logging, openTelemetry, listenWith })

async function directAdapter(port: number) {
	return (await connect({ ...setup, port, pooler: false })).adapter
}

async function runStep(step: Step, context: Context): Promise<void> {
	await actions[step.do]!(step, context)
}

async function runList(steps: Step[], context: Context): Promise<void> {
	for (const step of steps) await runStep(step, context)
}

function write({ text }: Step, { message, tx }: Context) {
	const { aggregateId: aggregate, eventId: event, attempt } = message

	return client.write(tx, { queue: setup.queue, aggregate, event, attempt, name: text })
}

function enqueue(tx: unknown, eventType: string, { aggregateId }: Context['message']) {
	return outbox.enqueue(tx, { aggregateType: 'invoice', aggregateId, eventType, payload: {} })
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
	sql: ({ text }, { tx }) => client.sql(tx, text),
	commit: (_, { tx }) => (client.commit ? client.commit(tx) : client.sql(tx, 'COMMIT')),
	rollback: (_, { tx }) => (client.rollback ? client.rollback(tx) : client.sql(tx, 'ROLLBACK')),
	reconnect: (_, { tx }) => client.reconnect?.(tx),
	enqueue: ({ text }, { tx, message }) => enqueue(tx, text, message),
	enqueue_outside: ({ text }, { message }) => enqueue(client.root, text, message),

	list: ({ steps }, context) => runList(steps, context),
	all: ({ steps }, context) => Promise.all(steps.map(step => runStep(step, context))),
	detach: ({ steps }, context) => void runList(steps, context).catch(() => {}),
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
	park: ({ text }) => Promise.reject(new library.Park(text)),
	wrap: ({ steps }, context) =>
		runList(steps, context).catch((cause: unknown) => Promise.reject(new Error('wrapped', { cause }))),
	group: ({ steps }, context) => Promise.any([runList(steps, context)]),
	spoil: (_, { message }) => message.payload.attempts.forEach(steps => steps.splice(0)),
	child: endChild,
	note: ({ text }, { message }) => note(text, message),
	exit: () => process.kill(process.pid, 'SIGKILL'),
}

function run(message: Context['message'], tx: unknown, signal: AbortSignal): Promise<void> {
	const { attempts } = message.payload

	return runList(attempts[message.attempt - 1] ?? attempts.at(-1)!, { message, tx, signal })
}

async function runBatch(messages: Context['message'][], tx: unknown, signal: AbortSignal): Promise<void> {
	print({ batch: messages.map(({ eventId }) => eventId) })
	for (const message of messages) await run(message, tx, signal)
}

function work(queue: string): library.Worker {
	const { concurrency, timeoutMs, pollMs, batchSize, lenient } = setup
	const unwrapCloudEvents = lenient ? true : undefined
	const options = { concurrency, leaseMs: 10_000, timeoutMs, pollIntervalMs: pollMs, unwrapCloudEvents }
	const typed = outbox.withEvents<Events>()

	if (!batchSize) return typed.work(queue, { run }, { ...options, otherwise: lenient ? () => {} : undefined })
	return typed.workInBatches(queue, runBatch, {
		...options,
		batchSize,
		eventTypes: ['run'],
		ignoreOtherTypes: lenient,
	})
}

printTelemetry()
const workers = [setup.queue, setup.secondQueue ?? []].flat().map(work)

await once(process, 'SIGTERM')
await Promise.all(workers.map(worker => worker.stop({ abortAfterMs: 1000, rollBackAfterMs: 2000 })))
process.exit(0)
