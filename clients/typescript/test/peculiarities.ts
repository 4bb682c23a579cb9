// The parts of the seal that one client needs, or that rest on its fields which are not public.
// clients.test.ts runs these tests one after another, because it has loaded the clients.
import assert from 'node:assert/strict'
import { AsyncLocalStorage } from 'node:async_hooks'
import { it, type TestContext } from 'node:test'
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { PrismaPg } from '@prisma/adapter-pg'
import { readReplicas } from '@prisma/extension-read-replicas'
import { drizzle } from 'drizzle-orm/node-postgres'
import { withReplicas } from 'drizzle-orm/pg-core'
import { drizzle as oldDrizzle } from 'drizzle-orm-0.33/node-postgres'
import { spyOn } from 'jest-mock'
import type { Transaction } from 'kysely'
import pg from 'pg'
import { Outbox, type Message } from 'pg-outbox-client'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { postgresAdapter } from 'pg-outbox-client/postgres'
import { prismaAdapter } from 'pg-outbox-client/prisma'
import { typeormAdapter } from 'pg-outbox-client/typeorm'
import postgres, { type TransactionSql } from 'postgres'
import { DataSource, type EntityManager, type EntitySubscriberInterface } from 'typeorm'
import { Prisma, PrismaClient } from '../build/prisma/client.ts'
import { client } from './client.ts'
import { clients } from './clients.ts'
import { changeUrl, extensionUrl, Fixture, until, type Connect } from './fixture.ts'
import { Link } from './link.ts'

type Work<Tx> = (f: Fixture, tx: Tx, message: Message) => unknown

/** The worker gives a statement 8 seconds, and looks every 3 seconds. */
const LONGER_THAN_SILENCE_MS = 13_000

/** Drains one message, whose handler writes and then does the work. It returns the effects and the error. */
async function outcomeOf<Tx>(t: TestContext, connect: Connect, work: Work<Tx>) {
	const f = await Fixture.begin(t, extensionUrl, connect)

	async function placed(message: Message, tx: unknown) {
		await f.record(message, tx)
		await work(f, tx as Tx, message)
	}
	await f.put('a/placed')
	const error = await f.outbox.drain(f.queue, { placed }).then(() => undefined, (thrown: Error) => thrown.message)
	return { effects: await f.effects(), error }
}

/** Checks that the work commits nothing if the handler fails afterwards. */
async function staysSealed<Tx>(t: TestContext, connect: Connect, work: Work<Tx>) {
	async function workAndFail(...parameters: Parameters<Work<Tx>>) {
		await work(...parameters)
		throw new Error('no stock')
	}

	assert.deepEqual(await outcomeOf(t, connect, workAndFail), { effects: [], error: 'no stock' })
}

/**
 * The client has a wrapper that sets a tenant before the callback of each transaction, and records it afterwards.
 * `shared.queue` names the test's queue for the wrapper's write, once a handler has run.
 */
async function keepsWrapper(t: TestContext, connect: (shared: { queue?: string }) => Connect) {
	const shared: { queue?: string } = {}
	const outcome = await outcomeOf(t, connect(shared), async (f, tx) => {
		const [row] = await f.send(tx, "SELECT current_setting('app.tenant', true)")

		await f.client.write(tx, `${f.queue} ${String(Object.values(row!)[0])}`)
		shared.queue = f.queue
	})

	assert.deepEqual(outcome, { effects: ['a/placed', 'north', 'audit'], error: undefined })
	await staysSealed(t, connect({}), (f, tx) => f.send(tx, 'COMMIT'))
}

async function asTenant<Result>(shared: { queue?: string }, send: (text: string) => unknown, work: () => Result) {
	await send("SET LOCAL app.tenant = 'north'")
	const result = await work()

	if (shared.queue) await send(`INSERT INTO effects (name) VALUES ('${shared.queue} audit')`)
	delete shared.queue
	return result
}

function ofPg() {
	it('pg: seals each form of query(), and ignores release()', t =>
		staysSealed<pg.PoolClient>(t, clients.pg, async (_, tx) => {
			assert.equal((await tx.query({ name: 'commit', text: 'commit' })).command, 'COMMIT')
			await new Promise(resolve => tx.query('COMMIT AND CHAIN', resolve))
			await new Promise(resolve => tx.query(new pg.Query('END')).on('end', resolve))
			tx.release()
		}))

	it("pg: lets a test spy on query(), and keeps the spy from the pool's next user", async t => {
		const f = await Fixture.begin(t, extensionUrl, clients.pg)
		const spies: { mock: { calls: unknown[] } }[] = []

		async function placed(message: Message, tx: unknown) {
			spies.push(spyOn(tx as pg.PoolClient, 'query'), t.mock.method(tx as pg.PoolClient, 'query'))
			await f.record(message, tx)
			await f.send(tx, 'COMMIT')
			if (message.aggregateId === 'b') throw new Error('no stock')
		}
		await f.put('a/placed', 'b/placed')
		await assert.rejects(f.outbox.drain(f.queue, { placed }), /no stock/)
		assert.deepEqual(await f.effects(), ['a/placed'])
		assert.deepEqual(spies.map(spy => spy.mock.calls.length), [2, 2, 2, 2])
	})

	const unsendable = (tx: pg.PoolClient) => tx.query('SELECT $1::jsonb', [{ total: 1n }])

	it('pg: fails the attempt if a query that nobody awaits cannot be sent', async t => {
		const { effects, error } = await outcomeOf<pg.PoolClient>(t, clients.pg, async (_, tx) => {
			void unsendable(tx)
			await tx.query('SELECT 1')
		})

		assert.deepEqual(effects, [])
		assert.match(String(error), /serialize a BigInt/)
	})

	it('pg: commits if the handler has caught the error of such a query', async t => {
		const outcome = await outcomeOf<pg.PoolClient>(t, clients.pg, async (_, tx) => {
			const early = unsendable(tx)

			unsendable(tx).catch(() => {})
			await tx.query('SELECT 1')
			await assert.rejects(async () => await early)
		})

		assert.deepEqual(outcome, { effects: ['a/placed'], error: undefined })
	})

	it('pg: finds a COMMIT among other statements, and changes nothing else', t =>
		staysSealed<pg.PoolClient>(t, clients.pg, async (_, tx) => {
			const results: unknown = await tx.query(`BEGIN;
				CREATE FUNCTION pg_temp.f() RETURNS text BEGIN ATOMIC SELECT CASE WHEN true THEN 'f' END; END;
				SELECT pg_temp.f() || E'\\'; END;' || $a$ $$; END; $a$ || '\\' AS "a; END"; -- it's done
				COMMIT`)

			assert.deepEqual((results as pg.QueryResult<object>[]).map(({ rows }) => rows), [
				[],
				[],
				[{ 'a; END': "f'; END; $$; END; \\" }],
				[],
			])
		}))
}

function ofPostgres() {
	it('postgres.js: seals templates, batches and savepoints, and leaves fragments alone', t =>
		staysSealed<TransactionSql>(t, clients.postgres, async (_, tx) => {
			assert.deepEqual([...(await tx`SELECT CASE WHEN true THEN 1 ${tx`END`}`.values())], [[1]])
			await tx`COMMIT`
			await tx.batch([tx`SELECT 1`, tx`COMMIT`])
			await tx.savepoint(inner => inner`COMMIT`)
		}))

	it('postgres.js: handles nothing with version 3, which has no stats', () => {
		const members = Object.entries(postgres(extensionUrl)).filter(([name]) => name !== 'stats')
		const outbox = new Outbox(postgresAdapter(Object.fromEntries(members) as never))

		assert.throws(() => outbox.drain('billing', {}), /postgres 4\.4 or newer/)
	})

	it('postgres.js: runs a query that join() has made', t =>
		staysSealed<TransactionSql>(t, clients.postgres, async (_, tx) => {
			const union = tx` UNION ALL `.join([tx`SELECT 1`, tx`SELECT 2`])

			assert.equal((await union).length, 2)
		}))

	it('postgres.js: fails a handler that calls rollback() and returns', async t => {
		const { effects, error } = await outcomeOf<TransactionSql>(t, clients.postgres, (_, tx) => tx.rollback())

		assert.deepEqual(effects, [])
		assert.match(String(error), /rolled back/)
	})
}

/** This database has no outbox and no tables, so each statement that reaches it fails. */
const replicaUrl = changeUrl(extensionUrl, { pathname: 'bare' })

function ofDrizzle() {
	it('Drizzle: refuses version 0.33', () => {
		const db = oldDrizzle(new pg.Pool({ connectionString: extensionUrl }))

		assert.throws(() => drizzleAdapter(db as never), /drizzle-orm 0\.34 or newer/)
	})

	it('Drizzle: handles nothing with a database that it cannot seal, but enqueues with it', async t => {
		const db = drizzle(extensionUrl)
		const adapter = drizzleAdapter({ transaction: db.transaction.bind(db) })
		const f = await Fixture.begin(t, extensionUrl, url => ({ ...clients.pg(url), adapter }))

		t.after(() => db.$client.end())
		assert.throws(() => f.outbox.drain(f.queue, {}), /cannot guard/)
		assert.throws(() => f.work({}), /cannot guard/)
		await db.transaction(tx => f.outbox.enqueue(tx, f.event('a/placed')))
		assert.deepEqual(await f.enqueued('aggregate_id'), ['a'])
	})

	it('Drizzle: seals withReplicas(), and uses only the primary', t => {
		const adapter = (url: string) => drizzleAdapter(withReplicas(drizzle(url), [drizzle(replicaUrl)]))
		const connect = (url: string) => ({ ...clients.drizzle_pg(url), adapter: adapter(url) })

		return staysSealed(t, connect, (f, tx) => f.send(tx, 'COMMIT'))
	})

	it('Drizzle: refuses an event that is enqueued through a transaction that has ended', async t => {
		const f = await Fixture.begin(t, extensionUrl, clients.drizzle_pg)
		const kept = await f.client.transaction(tx => Promise.resolve(tx))

		await assert.rejects(f.outbox.enqueue(kept, f.event('a/placed')), /no transaction/)
		assert.deepEqual(await f.enqueued('aggregate_id'), [])
	})
}

function ofKysely() {
	it("Kysely: the handler's transaction has the application's plugins", t =>
		staysSealed<Transaction<object>>(t, clients.kysely, (_, tx) => {
			const { sql } = tx.selectNoFrom(builder => builder.lit(1).as('camelCase')).compile()

			assert.equal(sql, 'select 1 as "camel_case"')
		}))

	it("Kysely: closes its own connection whose BEGIN has no answer, and not the application's", async t => {
		const link = new Link(extensionUrl)
		const f = await Fixture.begin(t, extensionUrl, clients.kysely, { url: await link.listen() })

		link.holdAtBegin()
		const ofApplication = f.client.transaction(tx => f.client.write(tx, `${f.queue} request`))
		f.work({})
		await until(() => f.log.some(line => line.includes('did not answer')), true)
		link.letGo()
		await ofApplication
		assert.deepEqual(await f.effects(), ['request'])
	})
}

function ofPrisma() {
	it('Prisma: seals templates and nested transactions', t =>
		staysSealed<PrismaClient>(t, clients.prisma, async (_, tx) => {
			await tx.$executeRaw`COMMIT`
			await tx.$transaction(inner => inner.$queryRawUnsafe('COMMIT'))
		}))

	it("Prisma: goes through a proxy's $transaction(), and seals inside it", t =>
		keepsWrapper(t, shared => url => {
			const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) })
			const $transaction = (work: (tx: unknown) => unknown, options: object) =>
				db.$transaction(tx => asTenant(shared, text => tx.$executeRawUnsafe(text), () => work(tx)), options)
			const wrapped = new Proxy(db, {
				get: (_, name): unknown => (name === '$transaction' ? $transaction : Reflect.get(db, name)),
			})

			return { ...clients.prisma(url), adapter: prismaAdapter(wrapped), close: () => db.$disconnect() }
		}))

	it('Prisma: notices an SQL error that was caught through the transaction that a wrapper keeps', async t => {
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: extensionUrl }) })
		const kept = new AsyncLocalStorage<Prisma.TransactionClient>()
		const $transaction = (work: (tx: unknown) => Promise<unknown>, options: object) =>
			db.$transaction(tx => kept.run(tx, work, tx), options)
		const adapter = prismaAdapter({ $transaction } as unknown as PrismaClient)
		const connect = (url: string) => ({ ...clients.prisma(url), adapter, close: () => db.$disconnect() })
		const outcome = await outcomeOf(t, connect, () => kept.getStore()!.$queryRaw`SELECT 1 / 0`.catch(() => {}))

		assert.deepEqual(outcome.effects, [])
		assert.match(String(outcome.error), /transaction is aborted|caught SQL error/)
	})

	it('Prisma: computes no field of a row that the handler returns', async t => {
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: extensionUrl }) })
			.$extends({ result: { effect: { loud: { compute: () => assert.fail('the field was computed') } } } })
		const f = await Fixture.begin(t, extensionUrl, url => ({ ...clients.prisma(url), adapter: prismaAdapter(db) }))

		t.after(() => db.$disconnect())
		await f.put('a/placed')
		await f.outbox.drain(f.queue, { placed: f.record })
		assert.deepEqual(await f.effects(), ['a/placed'])
	})

	it("Prisma: runs an operation only once it is awaited, and keeps the application's extensions", async t => {
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: extensionUrl }) })
		const extended = db.$extends({
			client: {
				commit() {
					return (this as unknown as PrismaClient).$executeRaw(Prisma.sql`COMMIT`)
				},
			},
			result: { effect: { loud: { needs: { name: true }, compute: ({ name }) => name.toUpperCase() } } },
		})
		const connect = (url: string) =>
			({ ...clients.prisma(url), adapter: prismaAdapter(extended), close: () => db.$disconnect() })

		await staysSealed<typeof extended>(t, connect, async (f, tx) => {
			const where = { name: `${f.queue} lazy` }
			const created = tx.effect.create({ data: where })

			assert.equal(await tx.effect.count({ where }), 0)
			assert.equal((await created).loud, where.name.toUpperCase())
			await tx.commit()
		})
	})

	it('Prisma: lets a test spy on a raw query and on a model', async t => {
		const outcome = await outcomeOf<PrismaClient>(t, clients.prisma, async (f, tx, message) => {
			const spies = [spyOn(tx, '$executeRawUnsafe'), spyOn(tx.effect, 'create')]

			await tx.$executeRawUnsafe('COMMIT')
			await f.record(message, tx)
			assert.deepEqual(spies.map(spy => spy.mock.calls.length), [1, 1])
			spies.forEach(spy => spy.mockRestore())
			await f.record(message, tx)
		})

		assert.deepEqual(outcome, { effects: ['a/placed', 'a/placed', 'a/placed'], error: undefined })
	})

	it('Prisma: reads no replica, and keeps $primary() in the transaction', t => {
		const open = (connectionString: string) => new PrismaClient({ adapter: new PrismaPg({ connectionString }) })
		const db = open(extensionUrl).$extends(readReplicas({ replicas: [open(replicaUrl)] }))
		const connect = (url: string) =>
			({ ...clients.prisma(url), adapter: prismaAdapter(db), close: () => db.$disconnect() })

		return staysSealed<typeof db>(t, connect, async (f, tx, message) => {
			await tx.effect.count()
			await f.record(message, tx.$primary())
		})
	})

	it('Prisma: writes an object with private fields as its toJSON() says', async t => {
		const outcome = await outcomeOf<PrismaClient>(t, clients.prisma, (f, tx) =>
			tx.effect.create({ data: { name: new URL(`queue:${f.queue}`) as never } }).then(({ name }) => {
				assert.equal(name, `queue:${f.queue}`)
			}))

		assert.equal(outcome.error, undefined)
	})

	it('Prisma: rolls back only after the last statement of a running operation', async t => {
		const lock = "SELECT 1 FROM pg_locks WHERE relation = 'effects'::regclass AND NOT granted"
		const f = await Fixture.begin(t, extensionUrl, clients.prisma)
		let upserted: Promise<unknown> | undefined

		async function placed(_: Message, tx: unknown) {
			const upsert = { where: { n: -1 }, create: { name: `${f.queue} late` }, update: {} }
			const unlock = await f.hold('LOCK effects')

			// This is a SELECT and then an INSERT.
			upserted = (tx as PrismaClient).effect.upsert(upsert).catch(() => {})
			await until(() => f.sql(lock), [1]).finally(() => setImmediate(unlock))
			throw new Error('no stock')
		}
		await f.put('a/placed')
		await assert.rejects(f.outbox.drain(f.queue, { placed }), /no stock/)
		await upserted
		assert.deepEqual(await f.effects(), [])
	})
}

function ofTypeorm() {
	const write = (tx: EntityManager, name: string) => tx.query('INSERT INTO effects (name) VALUES ($1)', [name])

	function onDataSource(db: DataSource) {
		return client(typeormAdapter(db), {
			transaction: work => db.transaction(work),
			write,
			close: async () => db.isInitialized && (await db.destroy()),
		})
	}

	/** Its subscriber writes before and after the commit of a runner that has a queue's name in its data. */
	async function withSubscriber(url: string) {
		const db = await new DataSource({ type: 'postgres', url }).initialize()
		const hook = (when: string): EntitySubscriberInterface['afterTransactionCommit'] => ({ queryRunner, manager }) =>
			queryRunner.data.queue ? write(manager, `${queryRunner.data.queue} ${when}`) : undefined

		db.subscribers.push({ beforeTransactionCommit: hook('before'), afterTransactionCommit: hook('after') })
		return onDataSource(db)
	}

	async function commitAndRelease(f: Fixture, { queryRunner }: EntityManager) {
		queryRunner!.data.queue = f.queue
		await queryRunner!.commitTransaction()
		await queryRunner!.release()
	}

	it('TypeORM: subscribers hear only of the real commit, and can write before and after it', async t => {
		const outcome = await outcomeOf(t, withSubscriber, commitAndRelease)

		assert.deepEqual(outcome, { effects: ['a/placed', 'before', 'after'], error: undefined })
		await staysSealed(t, withSubscriber, commitAndRelease)
	})

	/** Like typeorm-transactional, it replaces the method of the data source with a call of the manager's. */
	function wrapping(around: (manager: EntityManager, work: () => unknown) => Promise<unknown>): Connect {
		return async url => {
			const db = await new DataSource({ type: 'postgres', url }).initialize()
			const transaction = (work: (manager: EntityManager) => unknown) =>
				db.manager.transaction(manager => around(manager, () => work(manager)))

			return onDataSource(Object.assign(db, { transaction }))
		}
	}

	it('TypeORM: goes through an overridden transaction(), and seals inside it', t =>
		keepsWrapper(t, shared => wrapping((manager, work) => asTenant(shared, text => manager.query(text), work))))

	it("TypeORM: commits nothing if such a wrapper swallows the handler's error", async t => {
		const swallowing = wrapping((_, work) => Promise.resolve(work()).catch(() => {}))

		await staysSealed(t, swallowing, commitAndRelease)
	})

	it('TypeORM: commits nothing if a test shares one runner, inside its own transaction', async t => {
		const db = await new DataSource({ type: 'postgres', url: extensionUrl }).initialize()
		const f = await Fixture.begin(t, extensionUrl, () => onDataSource(db))
		const runner = db.createQueryRunner()

		t.mock.method(db, 'createQueryRunner', () => runner)
		t.mock.method(runner, 'release', () => Promise.resolve())
		await runner.startTransaction()
		await runner.query('SET LOCAL outbox.queue_testing = on')
		await f.outbox.putMessage(f.queue, f.event('a/placed'))
		assert.equal(await f.outbox.drain(f.queue, { placed: f.record }).finally(() => t.mock.reset()), 1)
		await runner.rollbackTransaction()
		assert.deepEqual([await f.effects(), await f.stored('id')], [[], []])
	})

	it('TypeORM: uses only the primary of its replication', async t => {
		const replication = { master: { url: extensionUrl }, slaves: [{ url: replicaUrl }] }
		const db = await new DataSource({ type: 'postgres', replication }).initialize()
		const outcome = await outcomeOf(t, () => onDataSource(db), (f, tx) => f.send(tx, 'SELECT FROM effects'))

		assert.deepEqual(outcome, { effects: ['a/placed'], error: undefined })
	})

	it('TypeORM: commits although the handler has left a savepoint open', async t => {
		const outcome = await outcomeOf<EntityManager>(t, clients.typeorm, (_, tx) => tx.queryRunner!.startTransaction())

		assert.deepEqual(outcome, { effects: ['a/placed'], error: undefined })
	})

	it('TypeORM: destroy() waits for a running handler', async t => {
		const db = await new DataSource({ type: 'postgres', url: extensionUrl }).initialize()
		let destroyed: Promise<void> | undefined
		const outcome = await outcomeOf<EntityManager>(t, () => onDataSource(db), async () => {
			destroyed = db.destroy()
			await nextTurn()
		})

		await destroyed
		assert.deepEqual(outcome.effects, ['a/placed'])
	})
}

export function peculiarities(): void {
	ofPg()
	ofPostgres()
	ofDrizzle()
	ofKysely()
	ofPrisma()
	ofTypeorm()
}

/** These tests wait for the worker's deadlines, so they run side by side. */
export function slowPeculiarities(): void {
	it('Prisma with its pool: waits for an extension that takes long', async t => {
		const pool = new pg.Pool({ connectionString: extensionUrl })
		const db = new PrismaClient({ adapter: new PrismaPg(pool) }).$extends({
			query: {
				effect: { create: ({ args, query }) => sleep(LONGER_THAN_SILENCE_MS).then(() => query(args)) },
			},
		})
		const adapter = prismaAdapter(db, { pool })
		const f = await Fixture.begin(t, extensionUrl, url => ({ ...clients.prisma(url), adapter }))

		t.after(() => pool.end())
		await f.put('a/placed')
		f.work({ placed: f.record })
		await until(async () => f.log.length + (await f.effects()).length > 0, true)
		assert.deepEqual([await f.effects(), f.log], [['a/placed'], []])
	})

	for (const hasPool of [true, false]) {
		const name = `Prisma ${hasPool ? 'with' : 'without'} its pool`

		it(`${name}: ends a session that has never got a statement`, async t => {
			const link = new Link(extensionUrl)
			const pool = new pg.Pool({ connectionString: await link.listen() }).on('error', () => {})
			const db = new PrismaClient({ adapter: new PrismaPg(pool) })
			const adapter = prismaAdapter(db.$extends({}), hasPool ? { pool } : {})
			const f = await Fixture.begin(t, extensionUrl, url => ({ ...clients.prisma(url), adapter }))

			t.after(() => link.cut())
			link.losesAt = 'INSERT'
			await f.put('a/placed')
			f.work({ placed: f.record })
			await until(f.effects, ['a/placed#2'])
			assert.match(f.log.join(), /connection is silent/)
		})
	}

	it('Prisma: logs no failure while slow handlers fill a pool whose size it does not know', async t => {
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: extensionUrl, max: 2 }) })
		const connect = (url: string) =>
			({ ...clients.prisma(url), adapter: prismaAdapter(db), close: () => db.$disconnect() })
		const f = await Fixture.begin(t, extensionUrl, connect)

		await f.put('a/placed', 'b/placed')
		f.work({ placed: (message, tx) => sleep(LONGER_THAN_SILENCE_MS).then(() => f.record(message, tx)) })
		await until(async () => (await f.effects()).sort(), ['a/placed', 'b/placed'])
		assert.deepEqual(f.log, [])
	})
}
