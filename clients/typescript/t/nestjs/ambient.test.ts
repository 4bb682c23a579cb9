// node ambient.test.js NAME: a handler calls a transactional service of that application of ambient.ts.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { after, test } from 'node:test'
import { TransactionHost } from '@nestjs-cls/transactional'
import pg from 'pg'
import { Outbox, Park, type Message } from 'pg-outbox-client'
import { runOnTransactionCommit } from 'typeorm-transactional'
import { applications } from './ambient.js'
import { until } from './until.js'

const QUEUE = 'ambient'
const name = process.argv[2]!
const { adapter, hook, service, close } = await applications[name]!()
const observer = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true })
const outbox = new Outbox(adapter, { hooks: [hook], onLog() {} })

after(close)

async function put(): Promise<string> {
	const event = { aggregateType: 'order', aggregateId: randomUUID(), eventType: 'placed', payload: {} }

	return (await outbox.putMessage(QUEUE, event))!
}

async function rowsOf(eventId: string): Promise<number | null> {
	return (await observer.query('SELECT FROM effects WHERE name = $1', [eventId])).rowCount
}

async function writeAndFail({ eventId }: Message): Promise<void> {
	await service.write(eventId)
	throw new Park('no stock')
}

test("without the hook, the service's write is refused", async () => {
	const id = await put()
	const placed = (message: Message) => writeAndFail(message).catch((error: Error) => new Park(error.message))

	await assert.rejects(new Outbox(adapter).drain(QUEUE, { placed }), /outside its transaction|Failed query/)
	assert.equal(await rowsOf(id), 0)
})

test('with the hook, a failed attempt leaves no row', async () => {
	const id = await put()

	await assert.rejects(outbox.drain(QUEUE, { placed: writeAndFail }), /no stock/)
	assert.equal(await rowsOf(id), 0)
})

test('each event has one row, although handlers overlap and half of them fail once', async t => {
	const ids = [await put(), await put(), await put(), await put()]
	let begun = 0
	let ended = 0

	async function placed({ eventId, attempt }: Message): Promise<void> {
		begun++
		await until(() => begun >= ids.length, true)
		await service.write(eventId)
		if (attempt === 1 && ids.indexOf(eventId) % 2 === 0) throw new Error('no stock')
		ended++
	}
	const worker = outbox.work(QUEUE, { placed })

	t.after(() => worker.stop())
	await until(() => ended, ids.length)
	await worker.stop()
	assert.deepEqual(await Promise.all(ids.map(rowsOf)), [1, 1, 1, 1])
})

test('outside a handler, the service still commits by itself', async () => {
	const id = randomUUID()

	await service.write(id)
	assert.equal(await rowsOf(id), 1)
})

if (name.startsWith('cls-')) {
	test("a service joins a test's transaction, and leaves nothing", async () => {
		const txHost = TransactionHost.getInstance()
		const id = randomUUID()
		const event = { aggregateType: 'order', aggregateId: id, eventType: 'placed', payload: {} }

		await assert.rejects(txHost.withTransaction(async () => {
			await service.write(id)
			await txHost.withTransaction(() => outbox.enqueue(txHost.tx, event))
			assert.ok((await outbox.enqueuedEvents(txHost.tx)).some(each => each.aggregateId === id))
			throw new Error('roll back')
		}), /roll back/)
		const events = await observer.query('SELECT FROM outbox.events WHERE aggregate_id = $1', [id])
		assert.deepEqual([await rowsOf(id), events.rowCount], [0, 0])
	})
}

if (name === 'typeorm-transactional') {
	test('a callback for the commit is refused, and not dropped', async () => {
		const placed = () => assert.throws(() => runOnTransactionCommit(() => {}), /No hook manager/)

		await put()
		assert.equal(await outbox.drain(QUEUE, { placed }), 1)
	})
}
