// Refuses the statements whose effect would stay in the session, and reach later messages and the application.
//
// The library cannot undo them instead: the pool is the application's, and a reset would also drop what that has set.
import { statementsOf } from './statements.js'

/** Most texts fail this quick test, and need not be split. */
const MAY_STAY = /(?:^|[;\n]|\*\/)[^\S\n]*(?:set|listen|declare|create)\b|set_config|advisory_lock/i

type Rule = [statement: { test(words: string): boolean }, what: string, remedy: string]

/** Returns the arguments of the call whose opening parenthesis precedes this text. */
function argumentsOf(text: string): string {
	let depth = 1

	for (const { 0: parenthesis, index } of text.matchAll(/[()]/g)) {
		depth += parenthesis === '(' ? 1 : -1
		if (depth === 0) return text.slice(0, index)
	}
	return text
}

/** A parameter or an expression could be false. */
function hasLastingSetConfig(words: string): boolean {
	return [...words.matchAll(/\bset_config\s*\(/gi)].some(({ 0: start, index }) =>
		!/,\s*true\s*$/i.test(argumentsOf(words.slice(index + start.length))))
}

const SETTINGS: Rule[] = [
	[/^set\s+(?!\s|(?:local|transaction|constraints)\s)/i, 'a plain SET', 'use SET LOCAL'],
	[{ test: hasLastingSetConfig }, 'set_config()', 'write true as its last argument, in the text of the SQL'],
]

const RULES: Rule[] = [
	...SETTINGS,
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

function brokenRule(rules: Rule[], text: string): Rule | undefined {
	if (!MAY_STAY.test(text)) return undefined
	const statements = statementsOf(text)

	return rules.find(([statement]) => statements.some(({ words }) => statement.test(words)))
}

export function refuseLeftovers(text: string): void {
	const [, what, remedy] = brokenRule(RULES, text) ?? []

	if (what) throw new Error(`${what} would outlast the handler's transaction: ${remedy}`)
}

export function leavesSetting(text: string): boolean {
	return brokenRule(SETTINGS, text) !== undefined
}

/** On a second connection, a handler may hold a lock or a cursor, because it can also release them there. */
export function refuseLeftSettings(text: string): void {
	const [, what, remedy] = brokenRule(SETTINGS, text) ?? []

	if (!what) return
	throw new Error(`${what} would outlast the handler on a connection of the pool: ${remedy}, within a transaction. ` +
		'If you reset it yourself, wrap the calls in outsideTransaction()')
}
