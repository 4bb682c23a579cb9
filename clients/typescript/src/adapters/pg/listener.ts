// A listener's connection with the settings of a pool of node-postgres.
import { listenerOfClient, type Adapter } from '../../driver/driver.js'
import { destroy, type PgClient } from './pool.js'

interface Client {
	/** The process id that the server has sent. The native client lacks it. */
	processID?: number | null
	connect(): Promise<unknown>
	query(statement: string): Promise<{ rows: object[] }>
	on(event: 'notification', listener: (notification: { channel: string }) => void): unknown
}

/** A mock of a pool, or another driver's, can lack these fields. */
interface Pool {
	Client?: new (options: object) => Client & PgClient
	options?: { onConnect?: (client: unknown) => unknown }
}

/** `poolOf` is called for each connection, because TypeORM makes its pool later than its adapter. */
export function pgListener(owner: object, poolOf: () => unknown = () => owner): Adapter<never>['openListener'] {
	return listenerOfClient(owner, (onNotification, onLost) => {
		const { Client, options } = (poolOf() ?? {}) as Pool
		// The pool connects like this, too. A copy of the options would lack the password, which is hidden.
		const client = Client && options && new Client(options)

		if (client?.processID === undefined) return undefined
		client.on('error', onLost)
		client.on('notification', ({ channel }) => onNotification(channel))
		return {
			async connect() {
				await client.connect()
				await options?.onConnect?.(client)
				return client.processID!
			},
			query: async statement => (await client.query(statement)).rows,
			close: () => destroy(client),
		}
	})
}
