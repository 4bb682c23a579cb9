// Keeps what a handler sends inside its attempt's transaction.
//
// Only the library ends that transaction. So a handler's BEGIN and COMMIT are skipped, its ROLLBACK fails the attempt,
// and its handle refuses all statements once it has returned.
import type { Session } from './connection.js'
import { refuseLeftovers } from './leftovers.js'
import { statementsOf } from './statements.js'

/** Replaces a text that only begins or ends a transaction. The server accepts it even after an error. */
export const SKIPPED = '-- outbox ends this transaction itself'
/** Replaces such a statement among others, so that the number of results stays the same. */
const SKIPPED_AMONG_OTHERS = 'SET LOCAL outbox_client.skipped = on'
/** The library's last statement. It fails if a caught SQL error has aborted the transaction, and COMMIT would not. */
export const CHECK = 'SELECT 1 AS outbox_check'

const MAY_CONTROL = /(?:^|[;\n]|\*\/)[^\S\n]*(?:begin|start|commit|end|rollback|abort|prepare)\b/i
const BEGIN = /^(begin(\s+(work|transaction))?|start\s+transaction)$/i
const COMMIT = /^(commit|end)(\s+(work|transaction))?(\s+and\s+(no\s+)?chain)?$/i
const ROLLBACK = /^((rollback|abort)(\s+(work|transaction))?(\s+and\s+(no\s+)?chain)?|prepare\s+transaction\s*_+)$/i

export class Seal {
	/** A ROLLBACK right after a COMMIT, as in a "finally" block, undoes nothing. */
	hasJustCommitted = false
	private isClosed = false
	private hasRolledBack = false
	private sent = 0
	private succeeded = 0

	constructor(private readonly session: Session) {}

	/** Returns the text to send in place of the handler's. It throws if that must not be sent at all. */
	admit(text: string): string {
		this.checkOpen(text)
		refuseLeftovers(text)
		return this.rewrite(text)
	}

	checkOpen(text: string): void {
		if (!this.isClosed || text === CHECK) return
		const error = new Error("the handler's transaction has ended: await all its queries, and don't keep its handle")

		this.session.refused(error)
		throw error
	}

	rewrite(text: string): string {
		if (!MAY_CONTROL.test(text)) {
			this.hasJustCommitted = false
			return text
		}

		const statements = statementsOf(text)
		const isControl = statements.map(({ words }) => this.noteControl(words))

		if (!isControl.includes(true)) return text
		if (statements.length === 1) return SKIPPED
		return statements.map((statement, i) => (isControl[i] ? SKIPPED_AMONG_OTHERS : statement.text)).join(';')
	}

	/** Notes a statement that was sent. Without an answer to wait for, it counts as one that may have failed. */
	noteSent(answer?: Promise<unknown>): void {
		this.sent++
		answer?.then(() => this.succeeded++, () => {})
	}

	/** Is true if the client notes its statements, and all have succeeded. CHECK would then only cost a round trip. */
	get isSurelySound(): boolean {
		return this.sent > 0 && this.succeeded === this.sent
	}

	close(): void {
		this.isClosed = true
	}

	/** Throws if the transaction must not commit. */
	checkNotRolledBack(): void {
		if (this.hasRolledBack) throw new Error('the handler has rolled back: to undo a part, use a savepoint')
	}

	/** Returns whether the statement begins or ends a transaction. */
	private noteControl(words: string): boolean {
		if (ROLLBACK.test(words)) {
			this.hasRolledBack ||= !this.hasJustCommitted
			return true
		}
		this.hasJustCommitted = COMMIT.test(words)
		return this.hasJustCommitted || BEGIN.test(words)
	}
}

/** Returns a view of the object, in which these members are replaced. A test's spy replaces them only in the view. */
export function overriding<Target extends object>(target: Target, members: object): Target {
	const ownerOf = (name: string | symbol) => (Object.hasOwn(members, name) ? members : target)

	return new Proxy(target, {
		get: (_, name): unknown => Reflect.get(ownerOf(name), name),
		set: (_, name, value) => Reflect.set(ownerOf(name), name, value),
		defineProperty: (_, name, property) => Reflect.defineProperty(ownerOf(name), name, property),
		getOwnPropertyDescriptor: (_, name) => Reflect.getOwnPropertyDescriptor(ownerOf(name), name),
	})
}
