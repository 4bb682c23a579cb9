// Tests of the types. tsc checks this file, and nothing runs it.
/* eslint-disable @typescript-eslint/no-unused-vars */
import type { NodePgDatabase } from 'drizzle-orm/node-postgres'
import type { Kysely, Transaction } from 'kysely'
import type { Pool, PoolClient } from 'pg'
import { Outbox, withSchema, type Adapter, type Handlers, type Message, type OutboxOptions } from 'pg-outbox-client'
import { drizzleAdapter } from 'pg-outbox-client/drizzle'
import { kyselyAdapter } from 'pg-outbox-client/kysely'
import { pgAdapter } from 'pg-outbox-client/pg'
import { postgresAdapter } from 'pg-outbox-client/postgres'
import { prismaAdapter } from 'pg-outbox-client/prisma'
import { typeormAdapter } from 'pg-outbox-client/typeorm'
import type { Sql, TransactionSql } from 'postgres'
import type { DataSource, EntityManager } from 'typeorm'
import * as v from 'valibot'
import { z } from 'zod'
import type { PrismaClient } from '../build/prisma/client.ts'
import type { effects } from './clients.ts'

/** Is true only for equal types, and so never for `any`. */
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false
declare function typeOf<Actual>(value: Actual): { is<Expected>(proof: Same<Actual, Expected>): void }
declare function txOf<Tx>(adapter: Adapter<Tx>): Tx

interface Events {
	placed: { total: number }
	cancelled: { reason: string }
}

async function events(pool: Pool, tx: PoolClient) {
	const outbox = new Outbox(pgAdapter(pool)).withEvents<Events>()
	const order = { aggregateType: 'order', aggregateId: 42 }

	await outbox.enqueue(tx, { ...order, eventType: 'placed', payload: { total: 1 } })
	// @ts-expect-error The payload is that of another type.
	await outbox.enqueue(tx, { ...order, eventType: 'placed', payload: { reason: '' } })
	// @ts-expect-error The map lacks this type.
	await outbox.enqueue(tx, { ...order, eventType: 'paid', payload: { total: 1 } })
	// @ts-expect-error A pool is no transaction.
	await outbox.enqueue(pool, { ...order, eventType: 'placed', payload: { total: 1 } })
	// @ts-expect-error A test's events are checked, too.
	await outbox.putMessage('billing', { ...order, eventType: 'placed', payload: {} })

	outbox.work('billing', {
		placed(event, tx, signal) {
			typeOf(event.payload).is<{ total: number }>(true)
			typeOf(event.eventType).is<'placed'>(true)
			typeOf(tx).is<PoolClient>(true)
			typeOf(signal).is<AbortSignal>(true)
		},
	})
	// @ts-expect-error The map lacks this type.
	outbox.work('billing', { paid() {} })
	// @ts-expect-error The handler wants another payload.
	await outbox.drain('billing', { placed(event: { payload: { reason: string } }) {} })
}

async function batches(outbox: Outbox<Events, PoolClient>) {
	outbox.workInBatches('billing', (events, tx) => {
		typeOf(events[0]!.payload).is<{ total: number }>(true)
		typeOf(tx).is<PoolClient>(true)
	}, { eventTypes: ['placed'] })
	await outbox.drainInBatches('billing', events => {
		for (const event of events) {
			if (event.eventType === 'cancelled') typeOf(event.payload).is<{ reason: string }>(true)
		}
	}, { eventTypes: ['placed', 'cancelled'] })
	// @ts-expect-error The map lacks this type.
	outbox.workInBatches('billing', () => {}, { eventTypes: ['paid'] })
}

function schemas(outbox: Outbox<Events, PoolClient>, ofParcels: Handlers<{ cancelled: { fee: number } }, PoolClient>) {
	const dated = z.object({ at: z.string().transform(text => new Date(text)) })
	const fee = v.objectAsync({ fee: v.number() })

	outbox.work('billing', {
		placed: withSchema(dated, (event, tx) => {
			typeOf(event.payload).is<{ at: Date }>(true)
			typeOf(event.eventType).is<'placed'>(true)
			typeOf(tx).is<PoolClient>(true)
		}),
	}, {
		byAggregateType: {
			parcel: ofParcels,
			letter: {
				placed: event => typeOf(event.payload).is<unknown>(true),
				paid(event: Message<{ amount: number }>) {},
				cancelled: withSchema(fee, (event, tx) => {
					typeOf(event.payload).is<{ fee: number }>(true)
					typeOf(tx).is<PoolClient>(true)
				}),
			},
		},
	})
	outbox.workInBatches('billing', (events, tx) => {
		typeOf(tx).is<PoolClient>(true)
		for (const event of events) {
			if (event.eventType === 'placed') typeOf(event.payload).is<{ total: number }>(true)
			else if (event.aggregateType === 'parcel') typeOf(event.payload).is<{ fee: number }>(true)
			else typeOf(event.payload).is<{ reason: string }>(true)
		}
	}, {
		eventTypes: [
			'placed',
			{ eventType: 'cancelled', aggregateType: 'order' },
			{ eventType: 'cancelled', aggregateType: 'parcel', schema: fee },
		],
	})
	// @ts-expect-error The map lacks this type.
	outbox.workInBatches('billing', () => {}, { eventTypes: [{ eventType: 'paid' }] })
}

async function hooksAndTests(pool: Pool, tx: PoolClient, options: OutboxOptions) {
	const outbox = new Outbox(pgAdapter(pool), { hooks: [(events, tx) => typeOf(tx).is<PoolClient>(true)] })

	typeOf(new Outbox(pgAdapter(pool), options)).is<Outbox<Record<string, unknown>, PoolClient>>(true)
	for (const event of await outbox.withEvents<Events>().enqueuedEvents(tx)) {
		if (event.eventType === 'placed') typeOf(event.payload).is<{ total: number }>(true)
		typeOf(event.subject).is<string | null>(true)
	}
}

function transactions(sql: Sql, kysely: Kysely<Events>, typeorm: DataSource) {
	typeOf(txOf(postgresAdapter(sql))).is<TransactionSql>(true)
	typeOf(txOf(kyselyAdapter(kysely, null))).is<Transaction<Events>>(true)
	typeOf(txOf(typeormAdapter(typeorm))).is<EntityManager>(true)
}

async function models(drizzle: NodePgDatabase<{ effects: typeof effects }>, prisma: PrismaClient) {
	const extended = prisma.$extends({ result: { effect: { loud: { compute: () => true } } } })

	typeOf((await txOf(drizzleAdapter(drizzle)).query.effects.findFirst())!.name).is<string | null>(true)
	typeOf((await txOf(prismaAdapter(prisma)).effect.findFirstOrThrow()).name).is<string>(true)
	typeOf((await txOf(prismaAdapter(extended)).effect.findFirstOrThrow()).loud).is<boolean>(true)
}
