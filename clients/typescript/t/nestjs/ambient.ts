// Applications whose services find their transaction by themselves, each with its hook from the library's README.
// clients/typescript/t/library.pl saves those hooks as cls-hook.ts and typeorm-hook.ts.
import { ClsPluginTransactional, Transactional, TransactionHost } from '@nestjs-cls/transactional'
import type { TransactionalAdapter } from '@nestjs-cls/transactional'
import { TransactionalAdapterDrizzleOrm } from '@nestjs-cls/transactional-adapter-drizzle-orm'
import { TransactionalAdapterPrisma } from '@nestjs-cls/transactional-adapter-prisma'
import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm'
import { Global, Injectable, Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { PrismaPg } from '@prisma/adapter-pg'
import { drizzle } from 'drizzle-orm/node-postgres'
import { pgTable, text } from 'drizzle-orm/pg-core'
import { ClsModule } from 'nestjs-cls'
import type { Adapter, Hook } from 'pg-outbox-client'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { prismaAdapter } from 'pg-outbox-client/prisma'
import { typeormAdapter } from 'pg-outbox-client/typeorm'
import { DataSource, EntitySchema, type EntityManager } from 'typeorm'
import * as typeormTransactional from 'typeorm-transactional'
import { shareTransaction as clsHook } from './cls-hook.js'
import { PrismaClient } from './prisma/client.js'
import { shareTransaction as typeormHook } from './typeorm-hook.js'

export interface Application {
	adapter: Adapter<unknown>
	hook: Hook<unknown>
	/** Its method is transactional, and inserts a row into the table "effects". */
	service: { write(name: string): Promise<unknown> }
	close(): Promise<unknown>
}

const url = process.env.DATABASE_URL!
const DATABASE = 'database'
const Effect = new EntitySchema<{ n: string; name: string }>({
	name: 'effects',
	columns: { n: { type: 'bigint', primary: true, generated: true }, name: { type: 'text' } },
})

function connectTypeorm(): Promise<DataSource> {
	return new DataSource({ type: 'postgres', url, entities: [Effect] }).initialize()
}

async function clsService<Tx>(
	database: object,
	adapter: TransactionalAdapter<any, any, any>,
	write: (tx: Tx, name: string) => PromiseLike<unknown>,
): Promise<Application['service']> {
	@Injectable()
	class Service {
		constructor(private readonly txHost: TransactionHost) {}

		@Transactional()
		async write(name: string) {
			await write(this.txHost.tx as Tx, name)
		}
	}

	@Global()
	@Module({ providers: [{ provide: DATABASE, useFactory: () => database }], exports: [DATABASE] })
	class DatabaseModule {}

	@Module({
		imports: [DatabaseModule, ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] })],
		providers: [Service],
	})
	class AppModule {}

	return (await NestFactory.createApplicationContext(AppModule, { logger: ['error', 'warn'] })).get(Service)
}

export const applications: Record<string, () => Promise<Application>> = {
	async 'cls-typeorm'() {
		const db = await connectTypeorm()
		const plugin = new TransactionalAdapterTypeOrm({ dataSourceToken: DATABASE })
		const service = await clsService<EntityManager>(db, plugin, (tx, name) => tx.save(Effect, { name }))

		return { adapter: typeormAdapter(db), hook: clsHook, service, close: () => db.destroy() }
	},

	async 'cls-prisma'() {
		// The linked Prisma has another copy of pg, and would not recognize a pool of this one.
		const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) })
		const plugin = new TransactionalAdapterPrisma({ prismaInjectionToken: DATABASE })
		const service = await clsService<typeof db>(db, plugin, (tx, name) => tx.effect.create({ data: { name } }))

		return { adapter: prismaAdapter(db), hook: clsHook, service, close: () => db.$disconnect() }
	},

	async 'cls-drizzle'() {
		const db = drizzle(url)
		const effects = pgTable('effects', { name: text() })
		const plugin = new TransactionalAdapterDrizzleOrm({ drizzleInstanceToken: DATABASE })
		const service = await clsService<typeof db>(db, plugin, (tx, name) => tx.insert(effects).values({ name }))

		return { adapter: drizzleAdapter(db), hook: clsHook, service, close: () => db.$client.end() }
	},

	async 'typeorm-transactional'() {
		typeormTransactional.initializeTransactionalContext()
		const db = typeormTransactional.addTransactionalDataSource(await connectTypeorm())

		class Service {
			private readonly effects = db.getRepository(Effect)

			@typeormTransactional.Transactional()
			write(name: string) {
				return this.effects.save({ name })
			}
		}
		const hook = typeormHook as Hook<unknown>

		return { adapter: typeormAdapter(db), hook, service: new Service(), close: () => db.destroy() }
	},
}
