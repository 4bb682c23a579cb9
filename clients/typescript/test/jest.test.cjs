// Jest runs a test in a realm of its own, and can replace its timers. This file needs the real Jest.
/* global afterAll, describe, expect, it, jest */
const { randomUUID } = require('node:crypto')
const { sql } = require('drizzle-orm')
const { drizzle } = require('drizzle-orm/node-postgres')
const pg = require('pg')
const { Outbox } = require('pg-outbox-client')
const { drizzleAdapter } = require('pg-outbox-client/drizzle')
const { pgAdapter } = require('pg-outbox-client/pg')
const { typeormAdapter } = require('pg-outbox-client/typeorm')
const { DataSource } = require('typeorm')

const [{ url }] = JSON.parse(process.env.OUTBOX_TEST_EDITIONS)
const admin = new pg.Pool({ connectionString: Object.assign(new URL(url), { username: 'postgres' }).href })
const pool = new pg.Pool({ connectionString: url })

afterAll(() => Promise.all([admin.end(), pool.end()]))

/** Drains one message, whose handler gets the text of an INSERT. It returns the effects, the error and the log. */
async function outcomeOf(adapter, work) {
	const queue = `q${randomUUID().slice(0, 8)}`
	const log = []
	const outbox = new Outbox(adapter, { onLog: ({ message }) => log.push(message) })
	const placed = (_, tx) => work(tx, `INSERT INTO effects (name) VALUES ('${queue}')`)

	await admin.query(`SELECT outbox.subscribe_queue('OUTBOX', $1, 'app', subject => 'none.>')`, [queue])
	await outbox.putMessage(queue, { aggregateType: 'order', aggregateId: 1, eventType: 'placed', payload: {} })
	const error = await outbox.drain(queue, { placed }).then(() => undefined, thrown => thrown.message)
	const { rowCount } = await admin.query('SELECT FROM effects WHERE name = $1', [queue])
	await admin.query(`SELECT outbox.unsubscribe('OUTBOX', $1, forget => true)`, [queue])
	return { effects: rowCount, error, log }
}

describe('under Jest', () => {
	it('Drizzle is sealed', async () => {
		const outcome = await outcomeOf(drizzleAdapter(drizzle(pool)), async (tx, insert) => {
			await tx.execute(insert)
			await tx.execute(sql`COMMIT`)
			throw new Error('no stock')
		})

		expect(outcome).toEqual({ effects: 0, error: 'no stock', log: [] })
	})

	it('Drizzle on a single client is refused', () => {
		expect(() => drizzleAdapter(drizzle(new pg.Client(url)))).toThrow('needs a pg.Pool')
	})

	it('a write through the pool is refused', async () => {
		const outcome = await outcomeOf(pgAdapter(pool), (_, insert) => pool.query(insert))

		expect(outcome).toEqual({ effects: 0, error: expect.stringContaining('outside its transaction'), log: [] })
	})

	it("a spy sees the handler's query", async () => {
		const outcome = await outcomeOf(pgAdapter(pool), async (tx, insert) => {
			jest.spyOn(tx, 'query')
			await tx.query(insert)
			expect(tx.query).toHaveBeenCalledWith(insert)
		})

		expect(outcome).toEqual({ effects: 1, log: [] })
	})

	it("fake timers stop no handler's transaction", async () => {
		const db = await new DataSource({ type: 'postgres', url }).initialize()

		// The pool of node-postgres needs its ticks.
		jest.useFakeTimers({ doNotFake: ['nextTick'] })
		const outcome = await outcomeOf(typeormAdapter(db), (tx, insert) => tx.query(insert))
		jest.useRealTimers()
		await db.destroy()
		expect(outcome).toEqual({ effects: 1, log: [] })
	})
})
