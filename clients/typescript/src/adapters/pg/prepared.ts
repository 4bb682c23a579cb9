// Prepares the call of receive() on the connections of a pool, because the server spends much of it on planning.
import { randomBytes } from 'node:crypto'
import { codeOf, NO_SUCH_STATEMENT } from '../../core/errors.js'
import { splitReceive } from '../../core/sql.js'
import { isDirect, type PgClient } from './pool.js'

export class PreparedReceives {
	/** The name of each prepared text. A client has null if its next statement could get another session. */
	private readonly namesOf = new WeakMap<PgClient, Map<string, string> | null>()
	private isDiscarded = false

	/** Calls `send` with the statement, or with one that does the same. */
	async run<Result>(client: PgClient, statement: string, send: (text: string) => Promise<Result>): Promise<Result> {
		const receive = this.isDiscarded ? undefined : splitReceive(statement)
		const name = receive && (await this.prepare(client, receive.text))

		if (!name) return send(statement)
		try {
			return await send(`EXECUTE ${name}(${receive.count})`)
		} catch (error) {
			if (codeOf(error) !== NO_SUCH_STATEMENT) throw error
			// The application resets its sessions, as with DISCARD ALL, and would do so again.
			this.isDiscarded = true
			return send(statement)
		}
	}

	private async prepare(client: PgClient, text: string): Promise<string | undefined> {
		if (!this.namesOf.has(client)) this.namesOf.set(client, (await isDirect(client)) ? new Map() : null)
		const names = this.namesOf.get(client)

		if (names && !names.has(text)) {
			// Another adapter of the pool has names of its own.
			const name = `outbox_receive_${randomBytes(6).toString('hex')}`

			await client.query(`PREPARE ${name} AS ${text}`)
			names.set(text, name)
		}
		return names?.get(text)
	}
}
