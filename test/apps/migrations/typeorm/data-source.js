const { DataSource, EntitySchema } = require('typeorm')

const order = new EntitySchema({
	name: 'orders',
	columns: {
		id: { type: 'integer', primary: true },
		...(process.env.APP_VERSION === '2' && { note: { type: 'text', nullable: true } }),
	},
})

// The manual warns of this entity. It does harm even with "synchronize: false".
const event = new EntitySchema({
	name: 'events',
	schema: 'outbox',
	synchronize: false,
	columns: { event_id: { type: 'uuid', primary: true } },
})

module.exports = new DataSource({
	type: 'postgres',
	entities: process.env.APP_MAPS_EVENTS ? [order, event] : [order],
	migrations: ['migrations/*.js'],
})
