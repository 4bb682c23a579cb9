// Reads a structured CloudEvent, whose body is an envelope with both the attributes and the data.
import type { OtherMessage } from './message.js'

type Envelope = Record<string, unknown>

/** The queue has taken the event's type from the envelope, unless the headers are those of a binary CloudEvent. */
export function isStructured({ payload, eventType, headers }: OtherMessage): boolean {
	const { specversion, type } = Object(payload) as Envelope

	if (specversion === undefined || type !== eventType) return false
	return !Object.keys(headers).some(name => name.toLowerCase() === 'ce-id')
}

/** Returns the message as it would be for a binary CloudEvent: with its data as the payload, and with its headers. */
export function unwrap(message: OtherMessage): OtherMessage {
	const { data, data_base64: base64, ...attributes } = message.payload as Envelope
	const headers = { ...message.headers }

	for (const [name, value] of Object.entries(attributes)) {
		const text = typeof value === 'string' ? value : JSON.stringify(value)

		// The binding of CloudEvents for NATS percent-encodes a header's value.
		if (value !== null) headers[`ce-${name}`] ??= text.replace(/[^!#$&-~]/gu, encodeURIComponent)
	}
	if (data !== undefined) return { ...message, headers, payload: data }

	const bytes = Buffer.from(typeof base64 === 'string' ? base64 : '', 'base64')
	return { ...message, headers, payload: undefined, data: bytes }
}
