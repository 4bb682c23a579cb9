// Drains the queue of the argument. Its handler does not await a query that Drizzle cannot send.
import { drizzle } from 'drizzle-orm/node-postgres'
import { jsonb, pgTable } from 'drizzle-orm/pg-core'
import { Outbox } from 'pg-outbox-client'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { extensionUrl } from '../fixture.ts'

const effects = pgTable('effects', { name: jsonb() })

await new Outbox(drizzleAdapter(drizzle(extensionUrl))).drain(process.argv[2]!, {
	placed: (_, tx) => void (async () => await tx.insert(effects).values({ name: { total: 1n } }))(),
})
