// An application around the providers of the library's README. ../library.pl saves them as billing.ts.
import { Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { TypeOrmModule } from '@nestjs/typeorm'
import { DataSource } from 'typeorm'
import { Billing, ShopOutbox } from './billing.js'

@Module({
	imports: [TypeOrmModule.forRoot({ type: 'postgres', url: process.env.DATABASE_URL })],
	providers: [ShopOutbox, Billing],
})
class AppModule {}

const app = await NestFactory.createApplicationContext(AppModule, { logger: ['error', 'warn'] })

process.once('SIGTERM', () => console.log('stopping'))
app.enableShutdownHooks()

const event = { aggregateType: 'order', aggregateId: 'nest', eventType: 'placed', payload: { total: 1 } } as const

await app.get(DataSource).transaction(manager => app.get(ShopOutbox).enqueue(manager, event))
