// The real clients, each with the plugins that rename columns and keys, and with a write in its own words.
import { PrismaPg } from '@prisma/adapter-pg'
import { pgTable, text } from 'drizzle-orm/pg-core'
import { drizzle as drizzleOnPg } from 'drizzle-orm/node-postgres'
import { drizzle as drizzleOnPostgres } from 'drizzle-orm/postgres-js'
import { CamelCasePlugin, Kysely, ParseJSONResultsPlugin, PostgresDialect } from 'kysely'
import pg from 'pg'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { kyselyAdapter } from 'pg-outbox-client/kysely'
import { postgresAdapter } from 'pg-outbox-client/postgres'
import { prismaAdapter } from 'pg-outbox-client/prisma'
import { typeormAdapter } from 'pg-outbox-client/typeorm'
import postgres from 'postgres'
import { DataSource } from 'typeorm'
import { PrismaClient } from '../build/prisma/client.ts'
import { client, onPg, type Client } from './client.ts'

export const effects = pgTable('effects', { name: text() })

export const clients = {
	pg: onPg,

	postgres: url => {
		const sql = postgres(url, { transform: postgres.pascal, prepare: false, onnotice() {} })

		return client(postgresAdapter(sql), {
			root: sql,
			transaction: work => sql.begin(work),
			write: (tx, name) => tx`INSERT INTO effects (name) VALUES (${name})`,
			close: () => sql.end(),
		})
	},

	kysely: url => {
		const pool = new pg.Pool({ connectionString: url })
		const db = new Kysely<{ effects: { name: string } }>({
			dialect: new PostgresDialect({ pool }),
			plugins: [new ParseJSONResultsPlugin(), new CamelCasePlugin()],
		})

		return client(kyselyAdapter(db, pool), {
			root: db,
			transaction: work => db.transaction().execute(work),
			write: (tx, name) => tx.insertInto('effects').values({ name }).execute(),
			build: (tx, name) => tx.insertInto('effects').values({ name }),
			close: () => db.destroy(),
		})
	},

	drizzle_pg: url => {
		const db = drizzleOnPg(url, { schema: { effects }, casing: 'snake_case' })

		return client(drizzleAdapter(db), {
			root: db,
			transaction: work => db.transaction(work),
			write: (tx, name) => tx.insert(effects).values({ name }),
			close: () => db.$client.end(),
		})
	},

	drizzle_postgres: url => {
		const db = drizzleOnPostgres(postgres(url, { transform: postgres.camel, prepare: false, onnotice() {} }))

		return client(drizzleAdapter(db), {
			root: db,
			transaction: work => db.transaction(work),
			write: (tx, name) => tx.insert(effects).values({ name }),
			close: () => db.$client.end(),
		})
	},

	typeorm: async url => {
		const db = await new DataSource({ type: 'postgres', url }).initialize()

		return client(typeormAdapter(db), {
			root: db.manager,
			transaction: work => db.transaction(work),
			write: (tx, name) => tx.createQueryBuilder().insert().into('effects', ['name']).values({ name }).execute(),
			build: (tx, name) => tx.createQueryBuilder().insert().into('effects', ['name']).values({ name }),
			close: () => db.destroy(),
		})
	},

	prisma: url => {
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) })

		return client(prismaAdapter(db), {
			root: db,
			transaction: work => db.$transaction(work, { maxWait: 60_000, timeout: 60_000 }),
			write: (tx, name) => tx.effect.create({ data: { name } }),
			close: () => db.$disconnect(),
		})
	},
} satisfies Record<string, (url: string) => Client | Promise<Client>>
