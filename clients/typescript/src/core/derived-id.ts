// The ids of the events that a handler enqueues.
import { createHash } from 'node:crypto'

/**
 * Returns an id that depends only on the message and the label. So a replay of the message adds no second event, if
 * you also pass `onConflict: 'return'`. It is SQL's `md5(label || ' ' || event_id)::uuid`, and needs Node.js with MD5.
 */
export function deriveId(message: { eventId: string }, label: string): string {
	// With a missing argument, different events would get the same id, and all but one would be dropped.
	if (typeof message?.eventId !== 'string' || typeof label !== 'string') {
		throw new TypeError("deriveId() needs a message and a label, as in deriveId(event, 'invoice written')")
	}
	const hash = createHash('md5').update(`${label} ${message.eventId.toLowerCase()}`).digest('hex')

	return hash.replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-')
}
