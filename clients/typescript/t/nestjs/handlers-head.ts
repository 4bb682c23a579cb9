// What the handlers of docs/typescript.md take for granted. ../library.pl appends them, as handlers.ts.
import pg from 'pg'
import { Outbox } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true })
export const partner = { isAway: async () => false }
