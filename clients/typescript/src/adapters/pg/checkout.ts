// Runs the library's transactions on the clients of a pool of node-postgres.
//
// In a busy queue, a COMMIT shares its round trip with the beginning of the next transaction, which keeps the client.
import type { Pool, PoolClient } from 'pg'
import { claimSuccessor, type Session } from '../../driver/connection.js'
import { destroy, type PgClient } from './pool.js'
import { PgTransaction } from './transaction.js'

type Client = PoolClient & PgClient

/** The clients on which the first statement of a session has already succeeded. */
const begunFor = new WeakMap<Session, Client>()

export async function connect(pool: Pool, session: Session): Promise<Client> {
	// A single client can still enqueue, so the adapter itself does not refuse it.
	if ('escapeLiteral' in pool && !('release' in pool)) {
		throw new TypeError('pgAdapter() needs a pg.Pool to handle a queue, but it has got a pg.Client')
	}
	const client = (await pool.connect()) as Client

	try {
		session.closeWith(() => destroy(client))
		return client
	} catch (error) {
		client.release()
		throw error
	}
}

/** Returns whether the client now belongs to the next transaction. If that cannot begin here, it tries by itself. */
async function commit(pool: Pool, client: Client, transaction: PgTransaction<Client>, session: Session) {
	// Whoever waits for the pool comes first.
	const successor = client.connection && pool.waitingCount === 0 ? claimSuccessor(session) : undefined

	if (!successor) {
		await transaction.commit()
		return false
	}
	if (!(await transaction.commitAndRun(`BEGIN; ${successor.firstStatement}`))) {
		await transaction.rollBack().catch(() => {})
		return false
	}
	successor.session.closeWith(() => destroy(client))
	begunFor.set(successor.session, client)
	return true
}

export async function inTransaction(
	pool: Pool,
	firstStatement: string,
	work: (client: PoolClient) => Promise<void>,
	session: Session,
): Promise<void> {
	const begun = begunFor.get(session)
	const client = begun ?? (await connect(pool, session))
	const transaction = new PgTransaction(client, session)
	let isPassedOn = false

	try {
		if (!begun) await client.query(`BEGIN; ${firstStatement}`)
		await work(transaction.handle)
		isPassedOn = await commit(pool, client, transaction, session)
	} catch (error) {
		await transaction.rollBack().catch(() => {})
		throw error
	} finally {
		transaction.leave()
		if (!isPassedOn) client.release()
	}
}
