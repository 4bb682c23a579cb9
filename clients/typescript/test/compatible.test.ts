// Programs for release 1.6.0 keep working. The tests run one after another, because some of them mock the clock.
import assert from 'node:assert/strict'
import { setImmediate } from 'node:timers/promises'
import { describe, it, type TestContext } from 'node:test'
import pg from 'pg'
import type { Adapter, Message } from 'pg-outbox-client'
import { onPg, onPool, type Client } from './client.ts'
import { extensionUrl, Fixture, until, workForHalfAMinute } from './fixture.ts'

const MINUTE_MS = 60_000
const ENVELOPE = { specversion: '1.0', id: '1', source: 'a shop', type: 'placed', data: { total: 5 } }

/** Mocks the clock. Time passes only while the library has no statement under way. */
function mockClock(t: TestContext, { adapter }: Client) {
	const queryAlone = adapter.queryAlone.bind(adapter)
	let now = performance.now()
	let unanswered = 0

	async function settle(): Promise<void> {
		do await setImmediate()
		while (unanswered > 0)
	}

	adapter.queryAlone = (...parameters) => {
		unanswered++
		return queryAlone(...parameters).finally(() => unanswered--)
	}
	t.mock.method(performance, 'now', () => now)
	t.mock.timers.enable({ apis: ['setTimeout', 'setInterval'] })
	return {
		async pass(ms: number): Promise<void> {
			await settle()
			now += ms
			t.mock.timers.tick(ms)
			await settle()
		},
		end: () => t.mock.reset(),
	}
}

/** An adapter as an application has written it for the interface of 1.6.0. */
function withOwnAdapter(url: string): Client {
	const pool = new pg.Pool({ connectionString: url })
	const plain = onPool(pool)
	const adapter: Adapter<unknown> = {
		query: async (tx, statement, values) => (await (tx as pg.Pool).query<object>(statement, values)).rows,
		queryAlone: async statement => (await pool.query<object>(statement)).rows,
		async transaction(firstStatement, work) {
			await plain.transaction(tx => adapter.query(tx, firstStatement, []).then(() => work(tx)))
		},
	}

	return { ...plain, adapter }
}

describe('a program for 1.6.0', () => {
	it('commits a handler of an hour, also during a stop', async t => {
		const f = await Fixture.begin(t, extensionUrl, onPg)
		let onBegun = () => {}
		const begun = new Promise<void>(resolve => (onBegun = resolve))

		async function placed(message: Message, tx: unknown) {
			onBegun()
			await f.gate
			await f.record(message, tx)
		}
		await f.put('a/placed')
		const clock = mockClock(t, f.client)
		const worker = f.work({ placed })
		await begun
		for (let minute = 0; minute < 60; minute++) await clock.pass(MINUTE_MS)
		const stopped = worker.stop()
		await clock.pass(60 * MINUTE_MS)
		f.openGate()
		await stopped
		clock.end()
		assert.deepEqual(await f.effects(), ['a/placed'])
		assert.deepEqual(f.log.map(line => /has run for a minute/.test(line)), [true])
	})

	it("logs no failure while a long handler holds the pool's only connection", async t => {
		const f = await Fixture.begin(t, extensionUrl, url => onPool(new pg.Pool({ connectionString: url, max: 1 })))
		const placed = t.mock.fn(() => f.gate)

		await f.put('a/placed')
		f.work({ placed })
		await until(() => placed.mock.callCount(), 1)
		await workForHalfAMinute(t, () => f.work({ placed }))
		assert.deepEqual(f.log.filter(line => !line.includes('concurrency')), [])
	})

	it('keeps the signal of a handler that has thrown, whose calls would reject with nobody to hear it', async t => {
		const f = await Fixture.begin(t, extensionUrl, onPg)
		const signals: AbortSignal[] = []

		await f.put('a/placed')
		f.work({ placed: (_message, _tx, signal) => assert.ok(signals.push(signal) > 1) })
		await until(() => f.stored('id'), [])
		assert.deepEqual(signals.map(signal => signal.aborted), [false, false])
	})

	it('sleeps no longer than its pollIntervalMs, however long it has been idle', async t => {
		const f = await Fixture.begin(t, extensionUrl, onPg)
		const clock = mockClock(t, f.client)
		const polls = t.mock.method(f.client.adapter, 'queryAlone')
		const worker = f.work({}, { pollIntervalMs: 700 })

		for (let i = 0; i < 50; i++) await clock.pass(700)
		// The worker also looks when its listener has connected.
		assert.ok(polls.mock.calls.filter(call => call.arguments[0].includes('receive(')).length >= 51)
		await worker.stop()
		clock.end()
	})

	it('still gets the envelope of a structured CloudEvent, with one warning unless it has chosen', async t => {
		const f = await Fixture.begin(t, extensionUrl, onPg)

		async function receive(unwrapCloudEvents?: boolean) {
			const received: unknown[] = []
			const placed = ({ payload, headers }: Message) => received.push([payload, headers['ce-source']])

			for (const name of ['a/placed', 'b/placed']) await f.outbox.putMessage(f.queue, f.event(name, ENVELOPE))
			await f.outbox.drain(f.queue, { placed }, { unwrapCloudEvents })
			return [received[0], f.log.splice(0).map(line => line.includes('unwrapCloudEvents'))]
		}
		assert.deepEqual(await receive(), [[ENVELOPE, undefined], [true]])
		assert.deepEqual(await receive(false), [[ENVELOPE, undefined], []])
		assert.deepEqual(await receive(true), [[ENVELOPE.data, 'a%20shop'], []])
	})

	it('gives its logger the whole text, as the only argument', async t => {
		const error = t.mock.fn<(...parameters: unknown[]) => void>()
		const f = await Fixture.begin(t, extensionUrl, onPg, { logger: { error, warn: error } })

		await f.put('a/placed')
		f.work({ placed: ({ attempt }) => attempt === 1 && Promise.reject(new Error('no stock')) })
		await until(() => f.stored('id'), [])
		const [text, ...others] = error.mock.calls.flatMap(call => call.arguments)
		assert.match(String(text), /^outbox queue "\w+": attempt 1 of event \S+ of type "placed" for "\w+" "a" /)
		assert.match(String(text), /failed: Error: no stock\n +at /)
		assert.deepEqual(others, [])
	})

	it('works with an adapter of its own, even with a timeout', async t => {
		const f = await Fixture.begin(t, extensionUrl, withOwnAdapter)

		async function placed(message: Message, tx: unknown) {
			await f.outbox.enqueue(tx, f.event('a/billed'))
			if (message.attempt === 1) await f.gate
		}
		await f.put('a/placed')
		f.work({ placed }, { timeoutMs: 1000 })
		await until(() => f.stored('id'), [])
		assert.deepEqual(await f.enqueued('event_type'), ['billed'])
		assert.match(f.log.join(), /timed out/)
	})
})
