// Wakes workers when their queues get messages, through one connection outside the pool.
//
// Nothing here is an error, because a worker that is not woken still polls.
import { codeOf } from '../core/errors.js'
import * as sql from '../core/sql.js'
import { untraced, type OpenTelemetry } from '../core/telemetry/tracing.js'
import { within } from '../core/timers.js'
import { ListenerConnection, type ListenSource } from './listener-connection.js'

export interface Sleeper {
	readonly queue: string
	/** Asks through the pool whether the role may call listen(), and has room for the connection. */
	mayListen(): Promise<boolean>
	wake(): void
}

/** The server ends the session of a listener that has not called for 30 seconds. */
const RENEW_MS = 10_000
const FIRST_RETRY_MS = 500

export class Listener {
	/** The channel of each sleeper, or null while it must poll. */
	private readonly channels = new Map<Sleeper, string | null>()
	private isRunning = false
	private retryMs = FIRST_RETRY_MS
	/** Ends the wait between two calls, or between two connections. */
	private interrupt = () => {}
	/** Gives up the current connection. */
	private hangUp = () => {}

	constructor(
		private readonly source: ListenSource,
		private readonly openTelemetry: OpenTelemetry | undefined,
	) {}

	isListeningFor(sleeper: Sleeper): boolean {
		return typeof this.channels.get(sleeper) === 'string'
	}

	add(sleeper: Sleeper): void {
		this.channels.set(sleeper, null)
		this.interrupt()
		if (this.isRunning) return
		this.isRunning = true
		void untraced(this.openTelemetry, () => this.run())
	}

	/** After the last sleeper, no connection and no timer is left. */
	remove(sleeper: Sleeper): void {
		if (!this.channels.delete(sleeper) || this.channels.size > 0) return
		this.hangUp()
		this.interrupt()
	}

	private async run(): Promise<void> {
		while (this.channels.size > 0) {
			const [first] = this.channels.keys()

			try {
				if ((await first!.mayListen()) && this.channels.size > 0) await this.listen()
			} catch {
				// The workers log a lost database.
			}
			for (const sleeper of this.channels.keys()) this.tune(sleeper, null)
			if (this.channels.size === 0) break
			await within(this.retryMs, this.nextInterrupt())
			this.retryMs = Math.min(2 * this.retryMs, RENEW_MS)
		}
		this.isRunning = false
	}

	private nextInterrupt(): Promise<void> {
		return new Promise(resolve => (this.interrupt = resolve))
	}

	/** Returns or throws when the connection is of no more use. */
	private async listen(): Promise<void> {
		const connection = new ListenerConnection(this.source, channel => this.notify(channel), () => this.interrupt())

		this.hangUp = () => connection.close()
		try {
			const pid = await connection.connect()

			while (!connection.isClosed) {
				const interrupted = this.nextInterrupt()

				for (const sleeper of [...this.channels.keys()]) await this.renew(sleeper, connection, pid)
				// Behind a pooler, the connection could keep a session from others.
				if (![...this.channels.values()].some(Boolean)) return
				this.retryMs = FIRST_RETRY_MS
				await within(RENEW_MS, interrupted)
			}
		} finally {
			connection.close()
		}
	}

	private async renew(sleeper: Sleeper, connection: ListenerConnection, pid: number): Promise<void> {
		try {
			const [row] = await connection.query(sql.listen(sleeper.queue, pid))

			this.tune(sleeper, sql.valueOf(row))
		} catch (error) {
			// A missing queue or privilege must neither stop the other queues, nor fill the server's log.
			if (!codeOf(error)?.startsWith('42')) throw error
			this.tune(sleeper, null)
			this.channels.delete(sleeper)
		}
	}

	/** A message may have come while nobody listened, and a worker that has lost its channel must poll more often. */
	private tune(sleeper: Sleeper, channel: string | null): void {
		if (!this.channels.has(sleeper) || this.channels.get(sleeper) === channel) return
		this.channels.set(sleeper, channel)
		sleeper.wake()
	}

	private notify(channel: string): void {
		for (const [sleeper, own] of this.channels) {
			if (own === channel) sleeper.wake()
		}
	}
}
