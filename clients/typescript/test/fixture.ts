// What a test begins with: an empty queue, a client, and a superuser who looks into the database.
// clients/typescript/t/library.pl starts the servers, and describes them in OUTBOX_TEST_EDITIONS.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import type { TestContext } from 'node:test'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { Outbox } from 'pg-outbox-client'
import type { Handlers, Message, OutboxOptions, WorkOptions, Worker } from 'pg-outbox-client'
import type { Client } from './client.ts'

export interface Edition {
	name: string
	/** The URL of the role "app". */
	url: string
}

export type Connect = (url: string) => Client | Promise<Client>
type Events = Record<string, unknown>

const PATIENCE_MS = 60_000

export const editions = JSON.parse(process.env.OUTBOX_TEST_EDITIONS!) as Edition[]
export const extensionUrl = editions[0]!.url
export const kitUrl = editions[1]!.url
/** It leads to the kit through PgBouncer in transaction mode, if the machine has that. */
export const pooledUrl = process.env.OUTBOX_TEST_POOLED

export function changeUrl(url: string, changes: Partial<URL>): string {
	return Object.assign(new URL(url), changes).href
}

/** Waits until the function returns the expected value. */
export async function until<Value>(actual: () => Value | Promise<Value>, expected: Value): Promise<void> {
	for (const deadline = performance.now() + PATIENCE_MS; ; await sleep(25)) {
		try {
			return assert.deepEqual(await actual(), expected)
		} catch (error) {
			if (performance.now() > deadline) throw error
		}
	}
}

/** Starts a worker, and lets half a minute pass on a mocked clock. */
export async function workForHalfAMinute(t: TestContext, work: () => Worker): Promise<Worker> {
	t.mock.timers.enable({ apis: ['setTimeout'] })
	const worker = work()

	for (let second = 0; second < 30; second++) {
		await setImmediate()
		t.mock.timers.tick(1000)
	}
	t.mock.timers.reset()
	return worker
}

const admins = new Map<string, pg.Pool>()

function adminOf(url: string): pg.Pool {
	const connectionString = changeUrl(url, { username: 'postgres' })

	if (!admins.has(url)) admins.set(url, new pg.Pool({ connectionString, allowExitOnIdle: true }))
	return admins.get(url)!
}

/** A message is named "AGGREGATE/EVENT TYPE", such as "a/placed". */
export class Fixture {
	readonly queue = `q${randomUUID().slice(0, 8)}`
	readonly log: string[] = []
	/** Handlers wait for this promise to be slow. */
	readonly gate: Promise<void>
	openGate!: () => void
	client!: Client
	outbox!: Outbox
	private readonly admin: pg.Pool
	private readonly workers: Worker[] = []

	constructor(url: string) {
		this.admin = adminOf(url)
		this.gate = new Promise(resolve => (this.openGate = resolve))
	}

	/** The superuser connects to `url`, and the client to `options.url`, if that is given. */
	static async begin(t: TestContext, url: string, connect: Connect, options: OutboxOptions & { url?: string } = {}) {
		const { url: clientUrl = url, ...outboxOptions } = options
		const f = new Fixture(url)
		const write = (line: string) => f.log.push(line)

		await f.subscribe()
		f.client = await connect(clientUrl)
		f.outbox = new Outbox(f.client.adapter, { logger: { error: write, warn: write }, ...outboxOptions })
		t.after(async () => {
			f.openGate()
			await Promise.all(f.workers.map(worker => worker.stop()))
			await f.client.close()
			await f.unsubscribe()
		})
		return f
	}

	async sql(statement: string, ...values: unknown[]): Promise<unknown[]> {
		const { rows } = await this.admin.query<unknown[]>({ text: statement, values, rowMode: 'array' })

		return rows.map(row => (row.length === 1 ? row[0] : row))
	}

	/** Runs the statement in a transaction, and returns the function that ends it. */
	async hold(statement: string): Promise<() => void> {
		const holder = await this.admin.connect()

		await holder.query(`BEGIN; ${statement}`)
		return () => holder.release(true)
	}

	subscribe(role = 'app') {
		return this.sql(`SELECT outbox.subscribe_queue('OUTBOX', $1, $2, subject => 'none.>')`, this.queue, role)
	}

	unsubscribe() {
		return this.sql(`SELECT outbox.unsubscribe('OUTBOX', $1, forget => true)`, this.queue)
	}

	event(name: string, payload: unknown = {}) {
		const [aggregateId = '', eventType = ''] = name.split('/')

		return { aggregateType: this.queue, aggregateId, eventType, payload }
	}

	put(...names: string[]) {
		return this.sql(
			`SELECT outbox.put_message($1, $1, split_part(n, '/', 1), split_part(n, '/', 2), '{}')
			FROM unnest($2::text[]) n`,
			this.queue,
			names,
		)
	}

	work(handlers: Handlers<Events, unknown>, options: WorkOptions<unknown> = {}): Worker {
		const worker = this.outbox.work(this.queue, handlers, options)

		this.workers.push(worker)
		return worker
	}

	/** A handler whose effect is the message's name, with "#ATTEMPT" after the first attempt. */
	readonly record = ({ aggregateId, eventType, attempt }: Message, tx: unknown) =>
		this.client.write(tx, `${this.queue} ${aggregateId}/${eventType}${attempt > 1 ? `#${attempt}` : ''}`)

	/** Runs SQL text through a handler's transaction. */
	send(tx: unknown, statement: string) {
		return this.client.adapter.query(tx, statement, [])
	}

	/** Returns the value of a query in so many transactions at once. PgBouncer has no more than three sessions. */
	async inEachSession(statement: string, count = 3): Promise<unknown[]> {
		const values: unknown[] = []

		await this.client.transaction(async tx => {
			const [row] = await this.send(tx, statement)

			values.push(Object.values(row!)[0], ...(count > 1 ? await this.inEachSession(statement, count - 1) : []))
		})
		return values
	}

	readonly effects = () =>
		this.sql(`SELECT split_part(name, ' ', 2) FROM effects WHERE name LIKE $1 || ' %' ORDER BY n`, this.queue)

	/** Returns an expression of each stored message. */
	stored(expression: string) {
		return this.sql(
			`SELECT ${expression} FROM outbox.queued_message
			WHERE queue = (SELECT id FROM outbox.queue WHERE name = $1) ORDER BY id`,
			this.queue,
		)
	}

	enqueued(columns: string) {
		return this.sql(
			`SELECT ${columns} FROM outbox.events WHERE aggregate_type = $1 ORDER BY aggregate_id`,
			this.queue,
		)
	}
}

/** Returns the names of this many messages, each of another aggregate. */
export function many(count: number, eventType = 'placed'): string[] {
	return Array.from({ length: count }, (_, i) => `${eventType}${i}/${eventType}`)
}
