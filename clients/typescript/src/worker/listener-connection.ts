// A listener's connection. Each call has a deadline, and fails at once if the connection is closed or lost.
import { within } from '../core/timers.js'
import type { Adapter, ListenConnection } from '../driver/driver.js'

export type ListenSource = Pick<Adapter<never>, 'openListener'>

const ANSWER_MS = 8000

export class ListenerConnection {
	isClosed = false
	private readonly connection: ListenConnection | undefined
	private failCall = () => {}

	constructor(
		source: ListenSource,
		onNotification: (channel: string) => void,
		private readonly onClosed: () => void,
	) {
		this.connection = source.openListener?.(onNotification, () => this.close())
	}

	connect(): Promise<number> {
		return this.call(connection => connection.connect())
	}

	query(statement: string): Promise<object[]> {
		return this.call(connection => connection.query(statement))
	}

	close(): void {
		if (this.isClosed) return
		this.isClosed = true
		this.failCall()
		this.connection?.close()
		this.onClosed()
	}

	private async call<Answer>(send: (connection: ListenConnection) => Promise<Answer>): Promise<Answer> {
		const closed = new Promise<undefined>(resolve => (this.failCall = () => resolve(undefined)))
		const sent = this.connection && !this.isClosed ? send(this.connection) : undefined
		const answer = await within(ANSWER_MS, Promise.race([sent, closed]))

		if (answer === undefined) throw new Error("the listener's connection is closed or silent")
		return answer
	}
}
