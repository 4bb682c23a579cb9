// A handler calls a service with an injected repository, in an application with the defaults of NestJS and TypeORM.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { after, test } from 'node:test'
import { Injectable, Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { InjectRepository, TypeOrmModule } from '@nestjs/typeorm'
import { Outbox, outsideTransaction, Park, type Message } from 'pg-outbox-client'
import { typeormAdapter } from 'pg-outbox-client/typeorm'
import { Column, DataSource, Entity, PrimaryGeneratedColumn, Repository, type EntityManager } from 'typeorm'

const QUEUE = 'injected'

@Entity('effects')
class Effect {
	@PrimaryGeneratedColumn({ type: 'bigint' })
	n!: string

	@Column('text')
	name!: string
}

@Injectable()
class Service {
	constructor(@InjectRepository(Effect) readonly effects: Repository<Effect>) {}
}

@Module({
	imports: [
		TypeOrmModule.forRoot({ type: 'postgres', url: process.env.DATABASE_URL, entities: [Effect] }),
		TypeOrmModule.forFeature([Effect]),
	],
	providers: [Service],
})
class AppModule {}

const app = await NestFactory.createApplicationContext(AppModule, { logger: ['error', 'warn'] })
const { effects } = app.get(Service)
const outbox = new Outbox(typeormAdapter(app.get(DataSource)))

after(() => app.close())

/** Handles one message, and returns the error and the number of rows that are named after its event. */
async function outcomeOf(work: (name: string, manager: EntityManager) => Promise<unknown>, failure?: Error) {
	const event = { aggregateType: 'order', aggregateId: randomUUID(), eventType: 'placed', payload: {} }
	const name = (await outbox.putMessage(QUEUE, event))!

	async function placed({ eventId }: Message, manager: EntityManager): Promise<void> {
		await work(eventId, manager).catch((error: Error) => Promise.reject(new Park(error.message)))
		if (failure) throw failure
	}
	const error = await outbox.drain(QUEUE, { placed }).then(() => undefined, (thrown: Error) => thrown.message)
	return { error, rows: await effects.countBy({ name }) }
}

test('a write through the repository is refused, and leaves no row', async () => {
	const { error, rows } = await outcomeOf(name => effects.save({ name }), new Park('no stock'))

	assert.match(String(error), /written outside its transaction/)
	assert.equal(rows, 0)
})

test("with getRepository(), the write belongs to the handler's transaction", async () => {
	const write = (name: string, manager: EntityManager) => manager.getRepository(Effect).save({ name })

	assert.deepEqual(await outcomeOf(write), { error: undefined, rows: 1 })
	assert.deepEqual(await outcomeOf(write, new Park('no stock')), { error: 'no stock', rows: 0 })
})

test("with its target, the write of a custom repository belongs to the handler's transaction", async () => {
	class Effects extends Repository<Effect> {
		constructor(dataSource: DataSource) {
			super(Effect, dataSource.createEntityManager())
		}
	}
	const custom = new Effects(app.get(DataSource))
	const write = (name: string, manager: EntityManager) => manager.getRepository(custom.target).save({ name })

	assert.deepEqual(await outcomeOf(write), { error: undefined, rows: 1 })
	assert.deepEqual(await outcomeOf(write, new Park('no stock')), { error: 'no stock', rows: 0 })
})

test('a meant write outlasts the rollback', async () => {
	const write = (name: string) => outsideTransaction(() => effects.save({ name }))

	assert.deepEqual(await outcomeOf(write, new Park('no stock')), { error: 'no stock', rows: 1 })
})

test('the repository can read', async () => {
	assert.deepEqual(await outcomeOf(name => effects.findBy({ name })), { error: undefined, rows: 0 })
})

test('a request writes through the repository while a handler waits for it', async t => {
	const server = createServer((request, response) => {
		effects.save({ name: request.url!.slice(1) }).then(() => response.end(), () => response.destroy())
	})

	await once(server.listen(0, '127.0.0.1'), 'listening')
	t.after(() => server.close())
	const { port } = server.address() as AddressInfo
	assert.deepEqual(await outcomeOf(name => fetch(`http://127.0.0.1:${port}/${name}`)), { error: undefined, rows: 1 })
})
