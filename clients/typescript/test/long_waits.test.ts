// What takes minutes or hours. The tests run one after another, because they mock the clock.
import assert from 'node:assert/strict'
import { setImmediate } from 'node:timers/promises'
import { describe, it, type TestContext } from 'node:test'
import type { Message } from 'pg-outbox-client'
import { onPg, type Client } from './client.ts'
import { extensionUrl, Fixture } from './fixture.ts'

const MINUTE_MS = 60_000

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

describe('a worker', () => {
	it('commits a handler of an hour within its timeoutMs, also during a stop', async t => {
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
		const worker = f.work({ placed }, { timeoutMs: 180 * MINUTE_MS })
		await begun
		for (let minute = 0; minute < 60; minute++) await clock.pass(MINUTE_MS)
		const stopped = worker.stop()
		await clock.pass(60 * MINUTE_MS)
		f.openGate()
		await stopped
		clock.end()
		assert.deepEqual(await f.effects(), ['a/placed'])
		assert.deepEqual(f.log, [])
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
})
