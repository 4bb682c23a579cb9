// Refuses the statements whose effect would stay in the session, and reach later messages and the application.
//
// The library cannot undo them instead: the pool is the application's, and a reset would also drop what that has set.
import { statementsOf } from './statements.js'

/** Most texts fail this quick test, and need not be split. */
const MAY_STAY = /(?:^|[;\n]|\*\/)[^\S\n]*(?:set|listen|declare|create)\b|set_config|advisory_lock/i

const REMEDIES: [statement: RegExp, what: string, remedy: string][] = [
	[/^set\s+(?!\s|(?:local|transaction|constraints)\s)/i, 'a plain SET', 'use SET LOCAL'],
	[/\bset_config\s*\((?:[^()]|\([^()]*\))*,\s*false\s*\)/i, 'set_config() with false', 'pass true'],
	[
		/\bpg_(?:try_)?advisory_lock(?:_shared)?\s*\(/i,
		"a session's advisory lock",
		'use pg_advisory_xact_lock() or pg_try_advisory_xact_lock(), and no unlock',
	],
	[
		/^create\s+(?:(?:or|replace|global|local)\s+)*temp(?:orary)?\s(?!.*\bon\s+commit\s+drop\b)/is,
		'a temporary object',
		'use a temporary table with ON COMMIT DROP',
	],
	[/^declare\s.*\bwith\s+hold\s+for\b/is, 'a cursor WITH HOLD', 'leave out WITH HOLD'],
	[/^listen\s/i, 'LISTEN', 'listen on a connection of your own'],
]

export function refuseLeftovers(text: string): void {
	if (!MAY_STAY.test(text)) return
	for (const { words } of statementsOf(text)) {
		const [, what, remedy] = REMEDIES.find(([statement]) => statement.test(words)) ?? []

		if (what) throw new Error(`${what} would outlast the handler's transaction: ${remedy}`)
	}
}
