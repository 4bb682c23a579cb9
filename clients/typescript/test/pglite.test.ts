// The kit on PGlite, whose one connection the worker and its handlers share.
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { after, describe, it } from 'node:test'
import { PGlite } from '@electric-sql/pglite'
import { drizzle } from 'drizzle-orm/pglite'
import { Kysely, PGliteDialect } from 'kysely'
import { Outbox, type Adapter } from 'pg-outbox-client'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { kyselyAdapter } from 'pg-outbox-client/kysely'
import { pgliteAdapter } from 'pg-outbox-client/pglite'
import { until, workForHalfAMinute } from './fixture.ts'

const db = new PGlite()
const adapters: Record<string, Adapter<unknown>> = {
	plain: pgliteAdapter(db),
	drizzle: drizzleAdapter(drizzle(db)),
	kysely: kyselyAdapter(new Kysely({ dialect: new PGliteDialect({ pglite: db }) }), null),
}

await db.exec(await readFile(process.env.OUTBOX_TEST_KIT!, 'utf8'))
after(() => db.close())

describe('PGlite', () => {
	for (const [name, adapter] of Object.entries(adapters)) {
		it(`handles and enqueues through the ${name} adapter`, async t => {
			const warnings: string[] = []
			const outbox = new Outbox(adapter, { onLog: ({ message }) => warnings.push(message) })
			const event = { aggregateType: name, eventType: 'placed', payload: [{ snake_case: 1 }] }
			const payloads = `SELECT payload FROM outbox.events WHERE aggregate_type = $1`

			await db.query(`SELECT outbox.subscribe_queue('OUTBOX', $1)`, [name])
			for (const aggregateId of [1, 2]) await outbox.putMessage(name, { ...event, aggregateId })
			await assert.rejects(outbox.drain(name, { placed: () => assert.fail('no stock') }), /no stock/)

			const worker = outbox.work(name, {
				placed: ({ aggregateId, payload }, tx) => outbox.enqueue(tx, { ...event, aggregateId, payload }),
			})
			t.after(() => worker.stop())
			await until(async () => (await db.query(payloads, [name])).rows, Array(2).fill({ payload: event.payload }))
			assert.deepEqual(warnings, [])
		})

		it(`lists the events of a transaction of the ${name} adapter`, async () => {
			const outbox = new Outbox(adapter)
			const notBefore = new Date('2100-01-02T03:04:05.678Z')
			const ids = { aggregateType: 'listed', aggregateId: name, aggregateVersion: 3, eventType: 'placed' }
			const event = { ...ids, payload: { snake_case: 1 }, headers: { a: 'b' }, subject: 'outbox.x', notBefore }

			await adapter.transaction('SELECT 1', async tx => {
				const eventId = await outbox.enqueue(tx, event)

				assert.deepEqual(await outbox.enqueuedEvents(tx), [{ ...event, eventId }])
			})
		})

		it(`logs nothing while the ${name} adapter waits behind a long transaction`, async t => {
			const warnings: string[] = []
			const outbox = new Outbox(adapter, { onLog: ({ message }) => warnings.push(message) })
			const worker = await db.transaction(() => workForHalfAMinute(t, () => outbox.work(name, {})))

			await worker.stop()
			assert.deepEqual(warnings, [])
		})
	}
})
