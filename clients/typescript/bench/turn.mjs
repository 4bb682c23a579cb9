// node turn.mjs POSTMASTER CONCURRENCY EVENTS SECONDS CONTESTANT [SETTING...]: lets one of contestants.mjs warm up, and
// measures it for so many seconds, or until most of the events are handled. It prints the rate, the CPU times,
// and the round trips without the handler's own.
import { readFileSync } from 'node:fs'
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { applyEffect, openPool } from './common.mjs'
import { contestants } from './contestants.mjs'

const [postmaster, concurrency, events, seconds] = process.argv.slice(2, 6).map(Number)
const [contestant, ...settings] = process.argv.slice(6)
let handled = 0
let trips = 0

async function handle(db, payload) {
	await applyEffect(db, payload)
	handled++
}

async function waitUntilHandled(count, limitSeconds) {
	const end = performance.now() + 1000 * limitSeconds
	while (handled < count && performance.now() < end) await sleep(5)
}

// Returns the microseconds of CPU time of each of the server's processes.
function readServerCpu() {
	const used = new Map()

	for (const pid of readFileSync(`/proc/${postmaster}/task/${postmaster}/children`, 'utf8').trim().split(' ')) {
		try {
			used.set(pid, parseInt(readFileSync(`/proc/${pid}/schedstat`, 'utf8'), 10) / 1000)
		} catch (error) {
			if (error.code !== 'ENOENT' && error.code !== 'ESRCH') throw error
		}
	}
	return used
}

function sample() {
	const { user, system } = process.cpuUsage()
	return { handled, trips, ms: performance.now(), nodeCpu: user + system, serverCpu: readServerCpu() }
}

async function main() {
	const pool = openPool(concurrency).on('connect', db => db.connection.on('readyForQuery', () => trips++))

	contestants[contestant]({ pool, concurrency, handle }, ...settings)
	await waitUntilHandled(1, 60)
	await waitUntilHandled(events / 5, 1)
	const before = sample()
	await waitUntilHandled(events * 0.9, seconds)
	const after = sample()

	const count = after.handled - before.handled
	if (count === 0) throw new Error(`${contestant} has handled nothing`)
	let serverCpu = 0
	for (const [pid, used] of after.serverCpu) serverCpu += used - (before.serverCpu.get(pid) || 0)
	console.log([
		`per_s=${Math.round((1000 * count) / (after.ms - before.ms))}`,
		`server_us=${Math.round(serverCpu / count)}`,
		`node_us=${Math.round((after.nodeCpu - before.nodeCpu) / count)}`,
		`trips=${((after.trips - before.trips) / count - 1).toFixed(2)}`,
	].join(' '))
	process.exit()
}

main()
