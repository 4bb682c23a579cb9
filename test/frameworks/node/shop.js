/*
 * The application of ../Workload.cs, with pg-transactional-outbox.
 *
 *   node shop.js before    creates the table, and writes while no listener runs
 *   node shop.js after     writes again, and prints each message that the polling listener gets
 */
const { randomUUID } = require('node:crypto')
const { setTimeout: sleep } = require('node:timers/promises')
const { Pool } = require('pg')
const {
	DatabaseSetup, getDisabledLogger, initializeMessageStorage, initializePollingMessageListener,
} = require('pg-transactional-outbox')

const connection = { connectionString: process.env.TEST_URL }
const pool = new Pool(connection)
const config = {
	outboxOrInbox: 'outbox',
	dbListenerConfig: connection,
	settings: {
		dbSchema: 'public', dbTable: 'outbox', nextMessagesFunctionName: 'next_outbox_messages',
		enableMaxAttemptsProtection: false, enablePoisonousMessageProtection: false,
		// A poll can lock a message that is being handled, which costs that message an attempt.
		maxAttempts: 1000, nextMessagesPollingIntervalInMs: 200,
	},
}
const store = initializeMessageStorage(config, getDisabledLogger())

async function change(orderId, commits) {
	const client = await pool.connect()
	const add = (messageType, payload) =>
		store({ id: randomUUID(), aggregateType: 'order', aggregateId: `${orderId}`, messageType, payload }, client)

	await client.query('BEGIN')
	const { rows: [{ number: last }] } =
		await client.query('UPDATE counters SET number = number + 3 WHERE id = $1 RETURNING number', [orderId])
	for (const number of [last - 2, last - 1, last])
		await add('order_changed', { orderId, number, note: 'Müller' })
	await add('ship_order', { orderId, number: last })
	await client.query(commits ? 'COMMIT' : 'ROLLBACK')
	client.release()
}

async function write() {
	for (const commits of [true, false, true]) {
		await change(1, commits)
		await change(2, commits)
	}
}

async function createTable() {
	const names = {
		outboxOrInbox: 'outbox', schema: 'public', table: 'outbox', nextMessagesName: 'next_outbox_messages',
	}
	for (const step of ['dropAndCreateTable', 'createPollingFunction', 'setupPollingIndexes'])
		await pool.query(DatabaseSetup[step](names))
}

async function listen() {
	const handler = { handle: async message => console.log(`broker: ${JSON.stringify(message.payload)}`) }
	const [shutdown] = initializePollingMessageListener(config, handler, getDisabledLogger())

	while ((await pool.query('SELECT FROM outbox WHERE processed_at IS NULL')).rowCount > 0)
		await sleep(50)
	await shutdown()
}

async function main(isAdopted) {
	if (!isAdopted) await createTable()
	await Promise.all([write(), write()])
	if (isAdopted) await listen()
	await pool.end()
}

main(process.argv[2] === 'after')
