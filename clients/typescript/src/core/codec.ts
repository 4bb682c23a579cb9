// Writes and reads payloads without changing their values, and opens the envelope of a structured CloudEvent.
import { types } from 'node:util'
import type { OtherMessage } from './message.js'

type Envelope = Record<string, unknown>

/** A number keeps each integer that is shorter than this. PostgreSQL prints no exponents. */
const LONG_NUMBER = /-?[\d.]{16,}/
/** This quick test passes over the digits in most strings, such as the header ce-sequence of each event. */
const MAY_HAVE_LONG_NUMBER = new RegExp(String.raw`(?:^|[\s[,]|":)${LONG_NUMBER.source}`)
const ESCAPE_QUOTE_OR_LONG_NUMBER = new RegExp(String.raw`\\.|"|${LONG_NUMBER.source}`, 'g')
const INTEGER = /^-?\d+(\.0+)?$/

/** All integers from 2 ** 53 count, so that the type of an id does not depend on its last digits. */
function wouldBeRounded(token: string): boolean {
	return INTEGER.test(token) && !Number.isSafeInteger(Number(token))
}

/** Parses JSON that PostgreSQL has printed. An integer that would be rounded becomes a string, as in node-postgres. */
export function parseJson(json: string): unknown {
	let isInString = false

	function quoteIfRounded(token: string): string {
		if (token === '"') isInString = !isInString
		else if (!isInString && wouldBeRounded(token)) return `"${token}"`
		return token
	}
	if (!MAY_HAVE_LONG_NUMBER.test(json)) return JSON.parse(json)
	return JSON.parse(json.replace(ESCAPE_QUOTE_OR_LONG_NUMBER, quoteIfRounded))
}

/** Says what JSON would lose, with the remedy. `value` is the result of the original's toJSON(), if it has one. */
function lossOf(value: unknown, original: unknown, isInArray: boolean): string | undefined {
	// The toJSON() of a Buffer returns an object with a list of numbers.
	if (types.isUint8Array(original)) return "bytes: send Buffer.from(value).toString('base64')"
	switch (typeof value) {
		case 'number':
			if (Math.abs(value) <= Number.MAX_SAFE_INTEGER) return undefined
			return `${Number.isFinite(value) ? 'a number beyond the safe integers' : value}: send String(value)`
		case 'bigint':
			return 'a bigint: send String(value)'
		case 'undefined':
		case 'function':
		case 'symbol':
			return isInArray ? `a value of the type ${typeof value}: send null` : undefined
		case 'object':
			return value === null ? lossOfNull(original) : lossOfObject(value)
	}
}

function lossOfNull(original: unknown): string | undefined {
	return types.isDate(original) ? 'an invalid Date: send a valid one, or null' : undefined
}

/** A Map, a Promise and their like keep their content where JSON.stringify() does not look. */
function lossOfObject(value: object): string | undefined {
	const tag = Object.prototype.toString.call(value).slice('[object '.length, -1)

	if (tag === 'Object' || tag === 'Array') return undefined
	return `an object of the type ${tag}: send a plain object or an array, as Object.fromEntries() and Array.from() make`
}

/** Returns the payload as JSON. It throws a TypeError if a handler would get other values. */
export function writePayload(eventType: string, payload: unknown): string {
	function check(this: Record<string, unknown>, key: string, value: unknown): unknown {
		const loss = lossOf(value, this[key], Array.isArray(this))

		if (loss) throw new TypeError(`the payload of "${eventType}" has${key && ` at "${key}"`} ${loss}`)
		return value
	}
	const json = JSON.stringify(payload, check) as string | undefined

	if (json === undefined) throw new TypeError(`the payload of "${eventType}" is not JSON: use {} or null`)
	return json
}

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
