// node awaits.mjs QUEUE VERSION: prints the nanoseconds of an await that has nothing to do with the outbox.
// A worker of that version, tree or release, first handles a message. With "none", the process has no worker.
// It uses Kysely, because the library must there find each transaction's connection in the pool.
import { Kysely, PostgresDialect, sql } from 'kysely'
import { Outbox } from 'pg-outbox-client'
import { kyselyAdapter } from 'pg-outbox-client/kysely'
import { Outbox as ReleasedOutbox } from 'pg-outbox-client-released'
import { kyselyAdapter as releasedAdapter } from 'pg-outbox-client-released/kysely'
import { openPool } from './common.mjs'

const AWAITS = 1e6
const [queue, version] = process.argv.slice(2)
const pool = openPool(4)
const db = new Kysely({ dialect: new PostgresDialect({ pool }) })

function handleOneMessage() {
	const outbox = version === 'tree'
		? new Outbox(kyselyAdapter(db, pool))
		: new ReleasedOutbox(releasedAdapter(db, pool))

	return new Promise(resolve => outbox.work(queue, { placed: () => resolve() }))
}

async function timeAwaits() {
	const start = process.hrtime.bigint()

	for (let count = 0; count < AWAITS; count++) await Promise.resolve(count)
	return Number(process.hrtime.bigint() - start) / AWAITS
}

async function main() {
	const times = []

	await sql`SELECT outbox.put_message(${queue}, 'order', '0', 'placed', '{}')`.execute(db)
	if (version !== 'none') await handleOneMessage()
	for (let turn = 0; turn < 10; turn++) times.push(await timeAwaits())
	console.log(Math.min(...times).toFixed(1))
	process.exit(0)
}

main()
