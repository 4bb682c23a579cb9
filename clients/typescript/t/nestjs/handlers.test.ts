// The handlers, the hook for tenants and the probes of docs/typescript.md, on a running worker.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { after, test } from 'node:test'
import { outbox, partner, pool, probes, worker } from './handlers.js'
import { until } from './until.js'

await once(probes.listen(0, '127.0.0.1'), 'listening')
after(() => worker.stop().then(() => probes.close()))

function put(aggregateType: string, aggregateId: string, eventType: string, payload: object) {
	return outbox.putMessage('billing', { aggregateType, aggregateId, eventType, payload, headers: { tenant: 'acme' } })
}

async function rows(text: string, ...values: unknown[]): Promise<unknown[][]> {
	return (await pool.query({ text, values, rowMode: 'array' })).rows
}

async function probe(path: string): Promise<number> {
	return (await fetch(`http://127.0.0.1:${(probes.address() as AddressInfo).port}${path}`)).status
}

test('orders and parcels have their own handlers, which write for their tenant', async () => {
	await put('order', 'order', 'cancelled', {})
	await put('parcel', 'parcel', 'cancelled', { fee: 3 })
	await until(() => rows('SELECT * FROM invoices ORDER BY 1'), [['order', '0', 'acme'], ['parcel', '3', 'acme']])
})

test("an invoice gets the manual's id", async () => {
	const id = await put('order', 'derived', 'placed', { total: 5 })
	const written = "SELECT payload FROM outbox.events WHERE event_id = md5('billing written ' || $1)::uuid"

	await until(() => rows(written, id), [[{ total: 5 }]])
})

test('an order waits while the partner is away', async t => {
	t.mock.method(partner, 'isAway', async () => true)
	const id = await put('order', 'snoozed', 'placed', { total: 5 })
	const failing = 'SELECT attempts, last_error FROM outbox.failing_messages WHERE event_id = $1'

	await until(() => rows(failing, id), [[0, null]])
})

test('an event without a tenant fails', async () => {
	const event = { aggregateType: 'order', aggregateId: 'nobody', eventType: 'cancelled', payload: {} }
	const id = await outbox.putMessage('billing', event)
	const failing = "SELECT last_error LIKE '%no tenant%' FROM outbox.failing_messages WHERE event_id = $1"

	await until(() => rows(failing, id), [[true]])
	assert.deepEqual(await rows("SELECT FROM invoices WHERE order_id = 'nobody'"), [])
})

test("a batch that mixes tenants writes each event's row for its own tenant", async () => {
	const tenants = ['a', 'a', 'b', 'a', 'b', 'b', 'a']

	for (const [total, tenant] of tenants.entries()) {
		const event = { aggregateType: 'order', aggregateId: total, eventType: 'placed', payload: total }

		await outbox.putMessage('tenants', { ...event, headers: { tenant } })
	}
	await outbox.drainInBatches('tenants', (events, tx) => {
		const totals = events.map(event => event.payload)

		return tx.query("INSERT INTO invoices SELECT 'batch', unnest($1::numeric[])", [totals])
	}, { eventTypes: ['placed'] })
	const written = await rows("SELECT tenant FROM invoices WHERE order_id = 'batch' ORDER BY total")
	assert.deepEqual(written.flat(), tenants)
})

test('the probes succeed until the stop', async () => {
	assert.deepEqual([await probe('/alive'), await probe('/ready')], [200, 200])
	await worker.stop()
	assert.deepEqual([await probe('/alive'), await probe('/ready')], [503, 503])
})
