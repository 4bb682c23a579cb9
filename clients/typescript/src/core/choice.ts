// The types with which a batch handler chooses its events.
import type { BatchMessage, Message } from './message.js'
import type { StandardSchema } from './schema.js'

/** An entry of `eventTypes` that says more than the event type. One with an aggregate type wins over one without. */
export interface EventChoice<Type extends string = string, Aggregate extends string = string> {
	eventType: Type
	/** The entry applies only to this aggregate type. */
	aggregateType?: Aggregate | undefined
	/** Checks each payload. The handler gets the schema's output. */
	schema?: StandardSchema | undefined
}

type PayloadOf<Events, Choice extends EventChoice> = Choice extends { schema: StandardSchema<infer Output> }
	? Output
	: Events[Choice['eventType'] & keyof Events]

type AggregateOf<Choice> = Choice extends { aggregateType: infer Type } ? { aggregateType: Type } : unknown

/** What a batch holds for these entries of `eventTypes`. A test of the event or aggregate type narrows its payload. */
export type ChosenMessage<Events, Choice> = Choice extends EventChoice
	? Message<PayloadOf<Events, Choice>, Choice['eventType']> & AggregateOf<Choice>
	: BatchMessage<Events, Choice & keyof Events & string>
