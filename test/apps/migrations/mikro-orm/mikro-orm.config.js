const { Migrator } = require('@mikro-orm/migrations')
const { defineConfig, EntitySchema } = require('@mikro-orm/postgresql')

const { PGHOST, PGPORT, PGUSER, PGDATABASE, APP_VERSION } = process.env

const order = new EntitySchema({
	name: 'Order',
	tableName: 'orders',
	properties: {
		id: { type: 'integer', primary: true },
		...(APP_VERSION === '2' && { note: { type: 'text', nullable: true } }),
	},
})

module.exports = defineConfig({
	clientUrl: `postgresql://${PGUSER}@${PGHOST}:${PGPORT}/${PGDATABASE}`,
	entities: [order],
	extensions: [Migrator],
	migrations: { emit: 'cjs' },
	schemaGenerator: {
		ignoreSchema: ['outbox'],
		ignoreTriggers: true,
	},
})
