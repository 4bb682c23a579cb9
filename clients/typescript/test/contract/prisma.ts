import { PrismaPg } from '@prisma/adapter-pg'
import pg from 'pg'
import { prismaAdapter } from 'pg-outbox-client/prisma'
import { PrismaClient } from '../../build/prisma/client.ts'
import { client, poolOptions, type Client, type Setup } from './client.ts'

export function connect(setup: Setup): Client {
	const pool = new pg.Pool(poolOptions(setup))
	const db = new PrismaClient({ adapter: new PrismaPg(pool) })

	return client(prismaAdapter(db, { pool }), {
		root: db,
		transaction: work => db.$transaction(work),
		write: (tx, data) => tx.effect.create({ data }),
		sql: (tx, text) => tx.$executeRawUnsafe(text),
		repository: (tx, work) => tx.$transaction(work),
	})
}
