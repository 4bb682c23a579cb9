import { integer, numeric, pgTable } from 'drizzle-orm/pg-core'

export const orders = pgTable('orders', {
	id: integer('id').primaryKey(),
	total: numeric('total').notNull(),
})
