// A payload arrives with the values that were enqueued, or the call fails. A queue has one set of handlers.
// The common suite has the cases that all libraries share.
import assert from 'node:assert/strict'
import { describe, it, type TestContext } from 'node:test'
import pg from 'pg'
import { Outbox, withSchema, type Message } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'
import { z } from 'zod'
import { onPg, onPool } from './client.ts'
import { changeUrl, extensionUrl, Fixture, until } from './fixture.ts'

const ID = '1541815603606036481'

const begin = (t: TestContext) => Fixture.begin(t, extensionUrl, onPg)
const putJson = (f: Fixture, json: string) =>
	f.sql("SELECT outbox.put_message($1, 'order', '1', 'placed', $2::jsonb)", f.queue, json)

async function receive(f: Fixture): Promise<unknown[]> {
	const payloads: unknown[] = []

	await f.outbox.drain(f.queue, { placed: ({ payload }) => payloads.push(payload) })
	return payloads
}

describe('a payload', () => {
	it('has a string for each integer that would be rounded, and for no other number', async t => {
		const f = await begin(t)
		const text = `a "${ID}" \\ ${ID} \\`
		const long = [ID, '-9007199254740992', `${ID}.00`]
		const fractions = ['33.3333333333333333', '99999999999999.991', '12345678901234567890.12']
		const others = [...fractions, '9007199254740991', '2.5000000000000000', '1e-30']

		await putJson(f, `[${JSON.stringify(text)}, ${long.join()}, ${others.join()}]`)
		assert.deepEqual(await receive(f), [[text, ...long, ...others.map(Number)]])
	})

	it('gives a schema the exact integer, or is rejected', async t => {
		const f = await begin(t)
		const ids: unknown[] = []
		const reading = (id: z.ZodType) => ({ placed: withSchema(z.object({ id }), e => ids.push(e.payload.id)) })

		await putJson(f, `{"id": ${ID}}`)
		await f.outbox.drain(f.queue, reading(z.coerce.bigint()))
		await putJson(f, `{"id": ${ID}}`)
		await assert.rejects(f.outbox.drain(f.queue, reading(z.number())), /payload\.id/)
		assert.deepEqual(ids, [BigInt(ID)])
	})

	it('keeps what JSON can hold, and what has a toJSON()', async t => {
		const f = await begin(t)
		const at = new Date()
		const numbers = [0.1 + 0.2, 1 / 3, -Number.MAX_SAFE_INTEGER, Number.MIN_VALUE, 123456789012345.67]
		const line = new (class {
			count = 1
			absent = undefined
			describe = () => 'a line'
		})()

		await f.outbox.putMessage(f.queue, f.event('a/placed', { numbers, at, line, own: { toJSON: () => 'x' } }))
		assert.deepEqual(await receive(f), [{ numbers, at: at.toISOString(), line: { count: 1 }, own: 'x' }])
	})

	it('is refused if JSON would change a value, and passes after the remedy', async t => {
		const f = await begin(t)
		const enqueue = (value: unknown) =>
			f.client.transaction(tx => f.outbox.enqueue(tx, f.event('a/placed', { value })))
		const lossy = [
			NaN, -Infinity, 2 ** 53, 1e21, 1n, new Map([[1, 2]]), new Set([1]), new Date(NaN), /a/, [undefined],
			[() => 1], new Error('no'), Promise.resolve(1), new Uint8Array(1), Buffer.from('a'), new URLSearchParams(),
		]

		for (const value of lossy) await assert.rejects(enqueue(value), /TypeError: the payload .* at "(value|0)"/)
		await assert.rejects(f.outbox.putMessage(f.queue, f.event('a/placed', NaN)), TypeError)
		assert.deepEqual(await f.enqueued('payload'), [])
		await enqueue([String(2 ** 53), Object.fromEntries(new Map([[1, 2]])), Array.from(new Set([1]))])
		assert.deepEqual(await f.enqueued('payload'), [{ value: ['9007199254740992', { 1: 2 }, [1]] }])
	})
})

describe("a test's list of events", () => {
	it('has exact numbers, and no event of another session', async t => {
		const f = await Fixture.begin(t, changeUrl(extensionUrl, { username: 'postgres' }), onPg)

		await f.client.transaction(async tx => {
			assert.deepEqual(await f.outbox.enqueuedEvents(tx), [])
			await f.send(tx, `SELECT outbox.enqueue('${f.queue}', 'own', 'placed', '[${ID}]'::jsonb)`)
			await f.sql("SELECT outbox.enqueue($1, 'other', 'placed', '{}'::jsonb)", f.queue)
			assert.deepEqual((await f.outbox.enqueuedEvents(tx)).map(event => event.payload), [[ID]])
		})
	})
})

describe('a second worker of a queue', () => {
	it('is refused with other handlers, and one call with all of them handles each event', async t => {
		const f = await begin(t)
		const placed = f.record
		const paid = (message: Message, tx: unknown) => f.record(message, tx)
		const first = f.work({ placed })

		assert.throws(() => f.work({ paid }, { otherwise() {} }), /all handlers to one call/)
		assert.throws(() => f.work({ placed: paid }), /all handlers to one call/)
		assert.throws(() => f.work({ placed }, { byAggregateType: { parcel: { placed } } }), /all handlers to one call/)
		assert.throws(() => f.outbox.workInBatches(f.queue, () => {}, { eventTypes: ['placed'] }), /to one call/)
		await first.stop()
		f.work({ placed, paid })
		await f.put('a/placed', 'a/paid')
		await until(f.effects, ['a/placed', 'a/paid'])
	})

	it('is refused with another "otherwise"', async t => {
		const f = await begin(t)
		const otherwise = () => {}

		f.work({}, { otherwise })
		assert.throws(() => f.work({}, { otherwise() {} }), /all handlers to one call/)
		assert.throws(() => f.work({}), /all handlers to one call/)
		f.work({}, { otherwise })
	})

	it('needs only the same event types on another pool, which may lead to another database', async t => {
		const pool = new pg.Pool({ connectionString: extensionUrl })
		const other = await Fixture.begin(t, extensionUrl, () => onPool(pool))
		const f = await begin(t)
		const outbox = new Outbox(pgAdapter(pool))

		f.work({ placed: f.record })
		assert.throws(() => outbox.work(f.queue, { paid: other.record }), /its own queue/)
		await outbox.work(f.queue, { placed: other.record }).stop()
	})
})
