// What a handler, and other code of its process, can do through the application's pool or root client.
// clients.test.ts runs these tests, because it has loaded the clients. The common suite has the usual cases.
import assert from 'node:assert/strict'
import { AsyncResource } from 'node:async_hooks'
import { once } from 'node:events'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { describe, it, type TestContext } from 'node:test'
import { inspect } from 'node:util'
import { PrismaPg } from '@prisma/adapter-pg'
import Bottleneck from 'bottleneck'
import pg from 'pg'
import { Outbox, outsideTransaction, Park, type Message } from 'pg-outbox-client'
import { prismaAdapter } from 'pg-outbox-client/prisma'
import type { ReservedSql, Sql } from 'postgres'
import { PrismaClient } from '../build/prisma/client.ts'
import { onPool } from './client.ts'
import { clients } from './clients.ts'
import { changeUrl, extensionUrl, Fixture, kitUrl, pooledUrl, until, type Connect } from './fixture.ts'

type Work<Root> = (f: Fixture, root: Root, tx: unknown) => unknown
type Schedule = <Result>(job: () => Promise<Result>) => Promise<Result>

const REFUSED = /written outside its transaction.*outsideTransaction\(\)/
const insert = (f: Fixture, name: string) => `INSERT INTO effects (name) VALUES ('${f.queue} ${name}')`
const lastingSetting = (f: Fixture) => `SELECT set_config('app.${f.queue}', 'north', false)`
const settingOfSessions = (f: Fixture) =>
	f.inEachSession(`SELECT coalesce(current_setting('app.${f.queue}', true), '') AS setting`)

/** Drains one message, whose handler does the work, and then records the message. */
async function drain<Root>(f: Fixture, work: Work<Root>): Promise<void> {
	async function placed(message: Message, tx: unknown) {
		await work(f, f.client.root as Root, tx)
		await f.record(message, tx)
	}
	await f.put('a/placed')
	await f.outbox.drain(f.queue, { placed })
}

async function isRefused<Root>(t: TestContext, connect: Connect, work: Work<Root>, error = REFUSED): Promise<void> {
	const f = await Fixture.begin(t, extensionUrl, connect)

	await assert.rejects(drain(f, work))
	assert.match(String(await f.stored('last_error')), error)
	// The pool's connections must be fit for the application again.
	await f.client.write(f.client.root, `${f.queue} later`)
	assert.deepEqual([await f.effects(), await f.enqueued('event_id')], [['later'], []])
}

async function passes<Root>(t: TestContext, connect: Connect, effects: string[], work: Work<Root>): Promise<void> {
	const f = await Fixture.begin(t, extensionUrl, connect)

	await drain(f, work)
	assert.deepEqual(await f.effects(), [...effects, 'a/placed'])
}

function ofEachClient(connect: Connect) {
	const write = (f: Fixture, tx: unknown, name = 'outside') => f.client.write(tx, `${f.queue} ${name}`)

	it('refuses an event without a transaction, and stores a meant one', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)

		await assert.rejects(f.outbox.enqueue(f.client.root, f.event('a/placed')), /no transaction.*outsideTransaction/)
		await outsideTransaction(() => f.outbox.enqueue(f.client.root, f.event('b/placed')))
		assert.deepEqual(await f.enqueued('aggregate_id'), ['b'])
	})

	it('refuses a write through the root', t => isRefused(t, connect, (f, root) => write(f, root)))

	it('refuses a query that writes', t =>
		isRefused(t, connect, (f, root) => f.send(root, `WITH w AS (${insert(f, 'outside')}) SELECT 1 AS one`)))

	it('refuses a write in a second transaction', t =>
		isRefused(t, connect, f => f.client.transaction(tx => write(f, tx))))

	it('refuses an event in a second transaction', t =>
		isRefused(t, connect, f => f.client.transaction(tx => f.outbox.enqueue(tx, f.event('a/billed')))))

	it('fails a handler that neither awaits its write, nor minds the error', t =>
		isRefused(t, connect, (f, root) => void write(f, root).catch(() => {})))

	it('refuses the write of a handler that has failed meanwhile', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		let written!: Promise<unknown>

		await assert.rejects(drain(f, (_, root) => {
			written = write(f, root).catch(() => {})
			throw new Error('no stock')
		}), /no stock/)
		await written
		assert.deepEqual(await f.effects(), [])
	})

	it('refuses the write of a branch that outlives its failed handler', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		let written!: Promise<unknown>

		await assert.rejects(drain(f, (_, root) => {
			written = f.gate.then(() => write(f, root))
			return Promise.all([written, Promise.reject(new Error('no stock'))])
		}), /no stock/)
		f.openGate()
		await assert.rejects(written)
		assert.deepEqual(await f.effects(), [])
	})

	it('leaves no setting on a connection of the pool', async t => {
		const f = await Fixture.begin(t, kitUrl, connect)

		// An adapter refuses the statement, or closes its connection.
		await drain(f, (_, root) => f.send(root, lastingSetting(f))).catch(() => {})
		assert.match(String(await f.stored('last_error')), /^$|would outlast/)
		assert.deepEqual(await settingOfSessions(f), ['', '', ''])
	})

	it('runs a meant list of queries, or refuses it', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		const { root } = f.client
		const name = `${f.queue} listed`
		const meant = outsideTransaction(() => [f.client.build?.(root, name) ?? f.client.write(root, name)])
		const isRun = await meant.then(() => true, (error: Error) => !/a query that nothing runs/.test(error.message))

		assert.deepEqual(await f.effects(), isRun ? ['listed'] : [])
	})

	it('refuses the write of a handler that goes on after its timeout', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		let written: Promise<unknown> | undefined
		const placed = () => !written && (written = f.gate.then(() => write(f, f.client.root)))

		await f.put('a/placed')
		f.work({ placed }, { timeoutMs: 100 })
		await until(() => /timed out/.test(f.log.join()), true)
		f.openGate()
		await assert.rejects(written!)
		assert.deepEqual(await f.effects(), [])
	})

	it('lets a handler read through the root, also after an error and in a second transaction', t =>
		passes(t, connect, [], async (f, root) => {
			await assert.rejects(f.send(root, 'SELECT 1 / 0'))
			assert.deepEqual((await f.send(root, 'SELECT 7 AS n')).map(Object.values), [[7]])
			await f.client.transaction(tx => f.send(tx, 'SELECT count(*) FROM effects'))
		}))

	it('lets a handler mean a write, also a lazy one and one in a second transaction', t =>
		passes(t, connect, ['alone', 'second'], async (f, root) => {
			await outsideTransaction(() => write(f, root, 'alone'))
			await outsideTransaction(() => f.client.transaction(tx => write(f, tx, 'second')))
		}))

	it('lets a handler write through another client', async t => {
		const other = await connect(extensionUrl)

		t.after(() => other.close())
		// It has had a handler of its own.
		await drain(await Fixture.begin(t, extensionUrl, () => ({ ...other, close: () => Promise.resolve() })), () => {})
		await passes(t, connect, ['other'], f => other.write(other.root, `${f.queue} other`))
	})

	it('lets what a handler has started write once the handler is over', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		let written!: Promise<unknown>

		await drain(f, (_, root) => void (written = f.gate.then(() => write(f, root, 'later'))))
		f.openGate()
		await written
		assert.deepEqual(await f.effects(), ['a/placed', 'later'])
	})

	it('lets a worker that a handler has started or stopped do its own work', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		const second = await Fixture.begin(t, extensionUrl, () => ({ ...f.client, close: () => Promise.resolve() }))

		await second.put('b/placed')
		await drain(f, async () => {
			const worker = second.work({ placed: second.record })

			await until(second.effects, ['b/placed'])
			await worker.stop()
		})
		assert.deepEqual([await f.effects(), second.log], [['a/placed'], []])
	})
}

/**
 * Runs a job of the caller in a real limiter, until a request's job waits behind it. It returns the request's result.
 * This limiter starts each job from the one before it, and so in that one's context.
 */
async function shareLimiter(request: (schedule: Schedule) => Promise<unknown>): Promise<unknown> {
	const limiter = new Bottleneck({ maxConcurrent: 1 })
	let served!: Promise<unknown>

	await limiter.schedule(async () => {
		served = asRequest(() => request(job => limiter.schedule(job)))
		await until(() => limiter.counts().QUEUED, 1)
	})
	return served
}

function inLimiter(connect: Connect) {
	const place = (f: Fixture, tx: unknown) =>
		f.client.write(tx, `${f.queue} request`).then(() => f.outbox.enqueue(tx, f.event('r/placed')))

	it("refuses no read of a request, in a limiter that a handler's job has started", t =>
		passes(t, connect, [], (f, root) => shareLimiter(schedule => schedule(async () => {
			assert.deepEqual((await f.send(root, 'SELECT 7 AS n')).map(Object.values), [[7]])
			await f.client.transaction(tx => f.send(tx, 'SELECT count(*) FROM effects'))
		}))))

	for (const [how, request] of Object.entries<(f: Fixture, schedule: Schedule) => Promise<unknown>>({
		'begins before its job': (f, schedule) => f.client.transaction(tx => schedule(() => place(f, tx))),
		'begins in a bound job': (f, schedule) =>
			schedule(AsyncResource.bind(() => f.client.transaction(tx => place(f, tx)))),
	})) {
		it(`refuses no write or event of a request there, if its transaction ${how}`, async t => {
			const f = await Fixture.begin(t, extensionUrl, connect)

			await drain(f, () => shareLimiter(schedule => request(f, schedule)))
			assert.deepEqual([await f.effects(), await f.enqueued('aggregate_id')], [['request', 'a/placed'], ['r']])
		})
	}

	// A handler that calls the same service has the same context, and sends the same statements.
	it('tells the remedy to a request whose transaction begins in a plain job, and loses nothing', async t => {
		const f = await Fixture.begin(t, extensionUrl, connect)
		const job = () => f.client.transaction(tx => f.outbox.enqueue(tx, f.event('r/placed')))
		let refusal: unknown
		const request = (schedule: Schedule) => schedule(job).catch((error: unknown) => (refusal = error))

		await assert.rejects(drain(f, () => shareLimiter(request)))
		assert.match(inspect(refusal), /AsyncResource\.bind/)
		f.work({ placed: f.record })
		await until(f.effects, ['a/placed#2'])
		assert.deepEqual(await f.enqueued('aggregate_id'), [])
	})

	it("refuses a handler's write after a request's job there", t =>
		isRefused(t, connect, async (f, root) => {
			await shareLimiter(schedule => schedule(() => f.send(root, 'SELECT 1')))
			await f.client.write(root, `${f.queue} outside`)
		}))

	it("refuses the write of a handler's bound job, which a request's job has started", t =>
		isRefused(t, connect, (f, root) => {
			const job = AsyncResource.bind(async () => f.client.write(root, `${f.queue} outside`))

			return asRequest(() => shareLimiter(schedule => schedule(job)))
		}))
}

function ofMeantWork() {
	it('returns the functions of meant work to its caller', async () => {
		const unsubscribe = () => {}

		assert.equal(await outsideTransaction(() => unsubscribe), unsubscribe)
		assert.deepEqual(await outsideTransaction(() => [unsubscribe, [unsubscribe]]), [unsubscribe, [unsubscribe]])
	})

	it('refuses a query that meant work returns after a function', async t => {
		const { client } = await Fixture.begin(t, extensionUrl, clients.kysely)
		const meant = outsideTransaction(() => [() => {}, client.build!(client.root, 'unrun')])

		await assert.rejects(meant, /a query that nothing runs/)
	})
}

function behindPooler() {
	for (const name of ['postgres', 'prisma'] as const) {
		it(`${name}: refuses a setting through the root client behind PgBouncer`, { skip: !pooledUrl }, async t => {
			const f = await Fixture.begin(t, kitUrl, clients[name], { url: pooledUrl! })

			await assert.rejects(drain(f, (_, root) => f.send(root, lastingSetting(f))), /would outlast/)
			assert.deepEqual(await settingOfSessions(f), ['', '', ''])
		})
	}
}

function ofPg() {
	const poolOf = (max: number): Connect => url => onPool(new pg.Pool({ connectionString: url, max }))

	it('pg: refuses each form of query(), and a transaction that asks to write', async t => {
		const onClient = (work: (f: Fixture, client: pg.PoolClient) => Promise<unknown>, error?: RegExp) =>
			isRefused<pg.Pool>(t, clients.pg, async (f, pool) => {
				const client = await pool.connect()

				await work(f, client).finally(() => client.release())
			}, error)

		await isRefused<pg.Pool>(t, clients.pg, (f, pool) =>
			new Promise(done => pool.query('SELECT 1', () => pool.query(insert(f, 'nested'), done))))
		await onClient((f, client) => client.query(`BEGIN; ${insert(f, 'several')}; COMMIT`))
		await onClient((f, client) => client.query('BEGIN READ WRITE').then(() => client.query(insert(f, 'open'))))
		await onClient(async (f, client) => {
			for (const text of ['BEGIN', 'COMMIT', insert(f, 'afterwards')]) await client.query(text)
		})
		await onClient((f, client) => once(client.query(new pg.Query(insert(f, 'cursor'))), 'end'), /read-only/)
		await onClient((_, client) => client.query('VACUUM effects'))
	})

	it("pg: keeps a session's lock, its savepoints and a meant write on a handler's second client", t =>
		passes<pg.Pool>(t, clients.pg, ['meant'], async (f, pool) => {
			const client = await pool.connect()

			await client.query('SELECT pg_advisory_lock(hashtext($1))', [f.queue])
			for (const text of ['BEGIN', 'SAVEPOINT s', 'ROLLBACK TO s', 'SELECT 1', 'RELEASE s', 'COMMIT']) {
				await client.query(text)
			}
			await once(client.query(new pg.Query('SELECT 1')), 'end')
			await outsideTransaction(() => client.query(insert(f, 'meant')))
			const { rows } = await client.query('SELECT pg_advisory_unlock(hashtext($1)) AS held', [f.queue])
			client.release()
			assert.deepEqual(rows, [{ held: true }])
		}))

	it('pg: keeps a setting while a handler holds its second client', t =>
		passes<pg.Pool>(t, clients.pg, [], async (_, pool) => {
			const client = await pool.connect()

			await client.query("SET app.tenant = 'north'")
			const { rows } = await client.query("SELECT current_setting('app.tenant') AS tenant")
			client.release()
			assert.deepEqual(rows, [{ tenant: 'north' }])
		}))

	it('pg: leaves no setting of a cursor on a connection of the pool', async t => {
		const f = await Fixture.begin(t, kitUrl, clients.pg)

		await drain<pg.Pool>(f, async (_, pool) => {
			const client = await pool.connect()

			await once(client.query(new pg.Query(lastingSetting(f))), 'end')
			client.release()
		})
		assert.deepEqual(await settingOfSessions(f), ['', '', ''])
	})

	it("pg: refuses no connection's set-up behind PgBouncer", { skip: !pooledUrl }, async t => {
		const f = await Fixture.begin(t, kitUrl, clients.pg, { url: pooledUrl! })

		await drain<pg.Pool>(f, async (_, pool) => {
			const client = await pool.connect()

			await client.query("SET TIME ZONE 'UTC'").finally(() => client.release())
		})
		assert.deepEqual(await f.effects(), ['a/placed'])
	})

	it('pg: refuses no callback of a request, on a connection that a handler has made or released', t =>
		passes<pg.Pool>(t, poolOf(2), ['request'], async (f, pool) => {
			const client = await pool.connect()
			const served = asRequest(() => new Promise((resolve, reject) => pool.query('SELECT 1', () =>
				pool.query(insert(f, 'request'), error => (error ? reject(error) : resolve(null))))))

			client.release()
			await served
		}))

	it('pg: lets what a failed handler has started write once the timeout has passed', async t => {
		const f = await Fixture.begin(t, extensionUrl, clients.pg)
		let write: (() => Promise<unknown>) | undefined

		function placed(): never {
			write = AsyncResource.bind(() => f.client.write(f.client.root, `${f.queue} later`))
			throw new Park('no stock')
		}
		await f.put('a/placed')
		f.work({ placed }, { timeoutMs: 200 })
		await until(async () => write?.().then(() => true), true)
	})

	it('pg: enqueues through a pool that has got a BEGIN, and not through a client without one', async t => {
		const f = await Fixture.begin(t, extensionUrl, poolOf(1))
		const pool = f.client.root as pg.Pool

		await pool.query('BEGIN')
		await f.outbox.enqueue(pool, f.event('a/placed'))
		await pool.query('COMMIT')
		const client = await pool.connect()
		const enqueued = f.outbox.enqueue(client, f.event('b/placed')).finally(() => client.release())
		await assert.rejects(enqueued, /no transaction/)
		assert.deepEqual(await f.enqueued('aggregate_id'), ['a'])
	})
}

/** A test can send BEGIN to a pool with one connection, and pass that pool as its transaction. */
async function drainsInPool(t: TestContext, connect: Connect): Promise<void> {
	const f = await Fixture.begin(t, extensionUrl, connect)
	const transaction = f.client.root

	await f.put('a/placed')
	await f.send(transaction, 'BEGIN')
	const drained = f.outbox.drain(f.queue, { placed: f.record }, { transaction })
	assert.equal(await drained.finally(() => f.send(transaction, 'ROLLBACK')), 1)
	assert.deepEqual([await f.effects(), await f.stored('attempts')], [[], [0]])
}

function ofTests() {
	it("pg: lets a handler write through a pool that is its test's transaction", t =>
		drainsInPool(t, url => onPool(new pg.Pool({ connectionString: url, max: 1 }))))

	it("postgres.js: lets a handler write through a root that is its test's transaction", t =>
		drainsInPool(t, url => clients.postgres(changeUrl(url, { search: 'max=1' }))))

	it("refuses a write outside a test's transaction", async t => {
		const f = await Fixture.begin(t, extensionUrl, clients.pg)
		const placed = (message: Message) => f.record(message, f.client.root)

		await f.put('a/placed')
		await f.client.transaction(transaction =>
			assert.rejects(f.outbox.drain(f.queue, { placed }, { transaction }), REFUSED))
		assert.deepEqual(await f.effects(), [])
	})
}

function ofPostgres() {
	async function reserving(sql: Sql, work: (reserved: ReservedSql) => Promise<unknown>): Promise<void> {
		const reserved = await sql.reserve()

		await work(reserved).finally(() => reserved.release())
	}

	it('postgres.js: refuses a write in a batch, a cursor or on a reserved connection', async t => {
		await isRefused<Sql>(t, clients.postgres, (f, sql) =>
			sql.batch([sql`SELECT 1`, sql.unsafe(insert(f, 'batch'))]))
		await isRefused<Sql>(t, clients.postgres, (f, sql) =>
			sql.unsafe(`${insert(f, 'cursor')} RETURNING n`).cursor(() => {}))
		await isRefused<Sql>(t, clients.postgres, (f, sql) => reserving(sql, own => own.unsafe(insert(f, 'reserved'))))
		await isRefused<Sql>(t, clients.postgres, (f, sql) =>
			sql.begin('read write', tx => [tx.unsafe(insert(f, 'list'))]))
	})

	it('postgres.js: refuses a file of SQL on the root, unless it is meant', async t => {
		const folder = await mkdtemp(`${tmpdir()}/outbox-`)

		async function runFile(f: Fixture, sql: Sql): Promise<void> {
			await writeFile(`${folder}/write.sql`, insert(f, 'file'))
			await sql.file(`${folder}/write.sql`)
		}
		t.after(() => rm(folder, { recursive: true }))
		await isRefused(t, clients.postgres, runFile, /file\(\) outside its transaction/)
		await passes<Sql>(t, clients.postgres, ['file'], (f, sql) => outsideTransaction(() => runFile(f, sql)))
	})

	it('postgres.js: lets a handler read with a cursor, a stream and a reserved connection', t =>
		passes<Sql>(t, clients.postgres, [], async (_, sql) => {
			const read: unknown[] = []

			for await (const rows of sql`SELECT generate_series(1, 2) AS n`.cursor()) read.push(rows[0]!.N)
			for await (const chunk of await sql`COPY (SELECT 3) TO STDOUT`.readable()) read.push(Number(chunk))
			await reserving(sql, async own => {
				await own`BEGIN`
				read.push((await own`SELECT 4 AS n`)[0]!.N)
				await own`COMMIT`
			})
			assert.deepEqual(read, [1, 2, 3, 4])
		}))

	it('postgres.js: enqueues through a reserved connection only after its BEGIN', async t => {
		const f = await Fixture.begin(t, extensionUrl, clients.postgres)

		await reserving(f.client.root as Sql, async own => {
			await assert.rejects(f.outbox.enqueue(own, f.event('a/placed')), /no transaction/)
			await own`BEGIN`
			await f.outbox.enqueue(own, f.event('b/placed'))
			await own`COMMIT`
		})
		assert.deepEqual(await f.enqueued('aggregate_id'), ['b'])
	})
}

function ofPrisma() {
	const create = (f: Fixture, db: PrismaClient, name: string) =>
		db.effect.create({ data: { name: `${f.queue} ${name}` } })

	it('Prisma: refuses a list of operations that writes', t =>
		isRefused<PrismaClient>(t, clients.prisma, (f, db) =>
			db.$transaction([db.effect.count(), create(f, db, 'list')])))

	it('Prisma: refuses a setting for the session in a template', t =>
		isRefused<PrismaClient>(t, clients.prisma, (f, db) =>
			db.$executeRaw`SELECT set_config('app.tenant', ${f.queue}, false)`, /would outlast/))

	it('Prisma: refuses a second worker with other handlers, on another adapter of the client', async t => {
		const f = await Fixture.begin(t, extensionUrl, clients.prisma)
		const db = f.client.root as PrismaClient

		f.work({ placed: f.record })
		for (const outbox of [new Outbox(prismaAdapter(db)), new Outbox(prismaAdapter(db.$extends({})))]) {
			assert.throws(() => outbox.work(f.queue, { placed() {} }).stop(), /all handlers to one call/)
		}
	})

	it('Prisma: runs a list of reads in one transaction', t =>
		passes<PrismaClient>(t, clients.prisma, [], async (_, db) => {
			const [, , rows] = await db.$transaction([
				db.$executeRaw`SELECT set_config('app.tenant', 'north', true)`,
				db.effect.count(),
				db.$queryRaw`SELECT current_setting('app.tenant') AS tenant`,
			])

			assert.deepEqual(rows, [{ tenant: 'north' }])
		}))

	it('Prisma: refuses the write that an extension takes out of the transaction', t => {
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: extensionUrl }) })
		const extended = db.$extends({
			query: { effect: { create: async ({ args }) => (await db.$transaction([db.effect.create(args)]))[0] } },
		})
		const connect = () => ({ ...clients.prisma(extensionUrl), adapter: prismaAdapter(extended), root: db })

		t.after(() => db.$disconnect())
		return isRefused(t, connect, () => {})
	})

	it("Prisma: refuses no request that Prisma sends in one tick with a handler's", async t => {
		const pool = new pg.Pool({ connectionString: extensionUrl })
		const db = new PrismaClient({ adapter: new PrismaPg(pool) })
		const connect = (url: string) => ({ ...clients.prisma(url), adapter: prismaAdapter(db, { pool }), root: db })

		await passes(t, connect, ['first', 'second'], (f, _, tx) => Promise.all([
			(tx as PrismaClient).effect.count().then(() => {}),
			db.effect.findUnique({ where: { n: 0 } }).then(() => {}),
			asRequest(() => db.$transaction([create(f, db, 'first'), create(f, db, 'second')])),
		]))
		await isRefused(t, connect, f => pool.query(insert(f, 'pool')))
		await pool.end()
	})
}

/** Runs work in the context in which this file was loaded, as a server's requests have one without a handler. */
const asRequest = AsyncResource.bind(<Result>(work: () => Result): Result => work())

export function outside(): void {
	for (const [name, connect] of Object.entries(clients)) {
		describe(name, () => {
			ofEachClient(connect)
			inLimiter(connect)
		})
	}
	ofMeantWork()
	behindPooler()
	ofPg()
	ofPostgres()
	ofPrisma()
	ofTests()
}
