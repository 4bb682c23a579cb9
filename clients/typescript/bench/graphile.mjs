// node graphile.mjs CONCURRENCY: runs graphile-worker with its defaults until it is killed. A notification wakes it.
import { Logger, run } from 'graphile-worker'
import { applyEffect, openPool, withInbox } from './common.mjs'

const concurrency = Number(process.argv[2])
const logger = new Logger(() => (level, text) => level === 'error' && console.error(text))

function task(job, { withPgClient }) {
	return withPgClient(db => withInbox(db, job.event_id, () => applyEffect(db, job.payload)))
}

run({ pgPool: openPool(concurrency), concurrency, logger, taskList: { task }, noHandleSignals: true })
