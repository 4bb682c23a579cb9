// Refuses a second worker of a queue whose handlers differ, because each message goes to only one of them.
import type { Registered } from '../executor/dispatch.js'

export interface Rival {
	/** Its pool and its root client. */
	clients: object[]
	registered: Registered
	/** Its concurrency is 0 once it stops. */
	worker: { readonly concurrency: number }
}

// An application can load this package twice, as a module and as CommonJS.
const RIVALS = Symbol.for('pg-outbox-client.rivals')
const rivalsOf = ((globalThis as { [RIVALS]?: Map<string, Rival[]> })[RIVALS] ??= new Map<string, Rival[]>())

function runningOn(queue: string): Rival[] {
	return rivalsOf.get(queue)?.filter(({ worker }) => worker.concurrency > 0) ?? []
}

/** Another pool may lead to another tenant's database, with functions of its own. So only its types must be equal. */
function isReplica(rival: Rival, clients: object[], registered: Registered): boolean {
	const hasSameClient = clients.some(client => rival.clients.includes(client))
	const isEqual = ([types, handler]: [string, unknown]) =>
		hasSameClient ? rival.registered.get(types) === handler : rival.registered.has(types)

	return rival.registered.size === registered.size && [...registered].every(isEqual)
}

export function checkRivals(queue: string, clients: object[], registered: Registered): void {
	if (runningOn(queue).every(rival => isReplica(rival, clients, registered))) return
	throw new TypeError(`queue "${queue}" has a worker with other handlers, and each message goes to only one. ` +
		'Pass all handlers to one call, or give each module its own queue.')
}

export function noteRival(queue: string, rival: Rival): void {
	rivalsOf.set(queue, [...runningOn(queue), rival])
}
