import { integer, pgTable, text } from 'drizzle-orm/pg-core'

export const orders = pgTable('orders', {
	id: integer('id').primaryKey(),
	...(process.env.APP_VERSION === '2' && { note: text('note') }),
})
