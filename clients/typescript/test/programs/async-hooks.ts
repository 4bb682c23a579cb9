// Handles a message with each client, and says whether an async hook is on. The test runner itself turns one on.
import { executionAsyncId } from 'node:async_hooks'
import { setImmediate } from 'node:timers/promises'
import { Outbox } from 'pg-outbox-client'
import { clients } from '../clients.ts'
import { extensionUrl, Fixture, until } from '../fixture.ts'

const fixtures = []

for (const connect of Object.values(clients)) {
	const f = new Fixture(extensionUrl)

	f.client = await connect(extensionUrl)
	f.outbox = new Outbox(f.client.adapter)
	await f.subscribe()
	await f.put('a/placed')
	f.work({ placed: f.record })
	await until(f.effects, ['a/placed'])
	fixtures.push(f)
}

// The code after an await has an id only while a hook follows the promises.
await setImmediate()
await Promise.resolve()
console.log(executionAsyncId() === 0 ? 'no hook' : 'a hook')
for (const f of fixtures) await f.unsubscribe()
process.exit(0)
