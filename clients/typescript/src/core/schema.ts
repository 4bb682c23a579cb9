// Checks a payload with the application's schema, through the interface of https://standardschema.dev.
import type { Handler, Message, OtherMessage } from './message.js'

interface Issue {
	readonly message: string
	readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined
}

type Result<Output> = { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] }

/** A Standard Schema, such as those of zod, valibot and ArkType. */
export interface StandardSchema<Output = unknown> {
	readonly '~standard': {
		readonly validate: (value: unknown) => Result<Output> | Promise<Result<Output>>
	}
}

export function checkIsSchema(schema: StandardSchema): void {
	if (typeof schema?.['~standard']?.validate !== 'function') {
		throw new TypeError('the schema must be a Standard Schema, such as one of zod 3.24 or valibot 1.0')
	}
}

function textOf({ message, path = [] }: Issue): string {
	const keys = Array.from(path, part => String(typeof part === 'object' ? part.key : part))

	return `${['payload', ...keys].join('.')}: ${message}`
}

/** Returns the message with the schema's output as its payload. It throws if the schema rejects the payload. */
export async function validate<Received extends OtherMessage, Output>(
	schema: StandardSchema<Output>,
	message: Received,
): Promise<Omit<Received, 'payload'> & { payload: Output }> {
	const result = await schema['~standard'].validate(message.payload)

	if (!result.issues) return { ...message, payload: result.value }
	const issues = Array.from(result.issues, textOf).join('; ')
	throw new Error(`the schema rejects this event of type ${JSON.stringify(message.eventType)}: ${issues}`)
}

/**
 * Returns a handler that first checks the payload. Yours gets the schema's output. A rejection fails the attempt.
 *
 * @example
 * outbox.work('billing', { placed: withSchema(z.object({ total: z.number() }), (event, tx) => bill(event, tx)) })
 */
export function withSchema<Output, Type extends string, Tx>(
	schema: StandardSchema<Output>,
	handler: Handler<Message<Output, Type>, Tx>,
): Handler<Message<unknown, Type>, Tx> {
	checkIsSchema(schema)
	if (typeof handler !== 'function') throw new TypeError('withSchema() needs a schema, and then a handler')

	return async function (this: unknown, message, tx, signal) {
		return handler.call(this, await validate(schema, message), tx, signal)
	}
}
