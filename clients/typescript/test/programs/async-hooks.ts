// Enqueues with each client, and says whether an async hook is on. The test runner itself turns one on.
import { executionAsyncId } from 'node:async_hooks'
import { setImmediate } from 'node:timers/promises'
import { Outbox } from 'pg-outbox-client'
import { clients } from '../clients.ts'
import { extensionUrl, Fixture } from '../fixture.ts'

const event = new Fixture(extensionUrl).event('a/placed')

for (const connect of Object.values(clients)) {
	const client = await connect(extensionUrl)

	await client.transaction(tx => new Outbox(client.adapter).enqueue(tx, event))
}

// The code after an await has an id only while a hook follows the promises.
await setImmediate()
await Promise.resolve()
console.log(executionAsyncId() === 0 ? 'no hook' : 'a hook')
process.exit(0)
