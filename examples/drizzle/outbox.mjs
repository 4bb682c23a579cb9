import { sql } from 'drizzle-orm'
import { jsonb, pgSchema, text, uuid } from 'drizzle-orm/pg-core'

// An insert into the view outbox.events enqueues. The extension owns the view.
// To keep it out of your migrations, don't name this file in drizzle.config.
export const events = pgSchema('outbox').table('events', {
	eventId: uuid('event_id').primaryKey().default(sql`NULL`), // Left out, it is created by the extension.
	aggregateType: text('aggregate_type').notNull(),
	aggregateId: text('aggregate_id').notNull(),
	eventType: text('event_type').notNull(),
	payload: jsonb('payload').notNull(),
	headers: jsonb('headers'),
	subject: text('subject'),
})
