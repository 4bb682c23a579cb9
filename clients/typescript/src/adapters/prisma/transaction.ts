// A handler's transaction on Prisma.
//
// The seal is a proxy around what `$transaction()` passes to its callback. An extension of the client would not do,
// because its `$transaction()` can bypass a wrapper of the application, or be bypassed by one.
import { describe } from '../../core/errors.js'
import type { Session } from '../../driver/connection.js'
import { refuseLeftovers } from '../../driver/leftovers.js'
import { CHECK, type Seal } from '../../driver/seal.js'

export interface Transaction {
	$queryRawUnsafe(statement: string, ...values: string[]): PromiseLike<unknown>
}

type Call = (...parameters: unknown[]) => unknown
type Members = Record<string | symbol, unknown>

const RAW = /^\$(query|execute)Raw(Unsafe)?$/

/** The error of node-postgres has no code. */
function isQueryTimeout(error: unknown): boolean {
	return describe(error).includes('Query read timeout')
}

function isModel(value: unknown): value is Members {
	return typeof (value as Members | null)?.findMany === 'function'
}

/** Unlike a promise, an operation runs only once it is awaited. */
function isOperation(value: unknown): value is Members & PromiseLike<unknown> {
	return (value as Members | null)?.[Symbol.toStringTag] === 'PrismaPromise'
}

/** Returns the text of a raw query, with a placeholder for each value of a template. */
function textOf([query, ...values]: unknown[]): { text: string; hasParameters: boolean } {
	const given = typeof query === 'string' ? [query] : ((query as Members | null)?.strings ?? query)
	const texts = Array.isArray(given) ? given : []

	return { text: texts.join('$1'), hasParameters: values.length > 0 || texts.length > 1 }
}

/** Watches the operations of one transaction. An extension or a wrapper can send others, so CHECK is always needed. */
export class Operations {
	private readonly running = new Set<Promise<unknown>>()
	/** A method of an extension can return an operation that is watched already. */
	private readonly watched = new WeakSet<object>()
	/** Each target has one view, so that a test's spy on a model stays. */
	private readonly views = new WeakMap<Members, Members>()
	private mayStillRun = false

	constructor(
		private readonly seal: Seal,
		private readonly session: Session,
	) {}

	/** Seals a transaction or one of its models. The methods of an extension get the proxy as `this`. */
	sealed<Target>(target: Target): Target {
		if (!this.views.has(target as Members)) this.views.set(target as Members, this.viewOf(target as Members))
		return this.views.get(target as Members) as Target
	}

	/**
	 * Waits until the connection is idle. An operation can have several statements, and would send the later ones
	 * behind the ROLLBACK. After a query_timeout, that ROLLBACK would be dropped, and the open transaction reused.
	 */
	async finish(tx: Transaction): Promise<void> {
		await Promise.allSettled(this.running)
		while (this.mayStillRun) {
			this.mayStillRun = await tx.$queryRawUnsafe(CHECK).then(() => false, isQueryTimeout)
		}
	}

	private viewOf(target: Members): Members {
		// A spy calls the method that it has replaced, so it must stay in the view.
		const spies = new Map<string | symbol, unknown>()

		function keepSpy(name: string | symbol, value: unknown): boolean {
			const isMethod = typeof target[name] === 'function'

			if (isMethod) spies.set(name, value)
			return isMethod
		}
		const view: Members = new Proxy(target, {
			get: (_, name) => spies.get(name) ?? this.sealedMember(target, view, name),
			set: (_, name, value) => keepSpy(name, value) || Reflect.set(target, name, value),
			defineProperty: (_, name, property) =>
				keepSpy(name, property.value) || Reflect.defineProperty(target, name, property),
			deleteProperty: (_, name) => spies.delete(name) || Reflect.deleteProperty(target, name),
		})

		return view
	}

	private sealedMember(target: Members, view: Members, name: string | symbol): unknown {
		const member = target[name]

		if (typeof name === 'symbol' || name.startsWith('_') || name === 'constructor') return member
		if (isModel(member)) return this.sealed(member)
		if (typeof member !== 'function') return member
		// The extension for read replicas takes a transaction of Prisma 7 for the client, and would leave it.
		if (name === '$primary') return () => view
		if (RAW.test(name)) return (...parameters: unknown[]) => this.raw(target, name, parameters)
		if (name === '$transaction') return (...parameters: unknown[]) => this.nest(target, parameters)
		return (...parameters: unknown[]) => this.watch((member as Call).apply(view, parameters))
	}

	private nest(tx: Members, [work, ...rest]: unknown[]): unknown {
		const sealedWork = (inner: unknown) => (work as Call)(this.sealed(inner))

		return (tx.$transaction as Call)(typeof work === 'function' ? sealedWork : work, ...rest)
	}

	private raw(tx: Members, name: string, parameters: unknown[]): unknown {
		const { text, hasParameters } = textOf(parameters)
		// A statement with parameters cannot end a transaction.
		const rewritten = this.seal.rewrite(hasParameters ? '' : text)

		if (hasParameters || rewritten === text) return this.watch((tx[name] as Call)(...parameters), text)
		return this.watch((tx[name.replace(/(Unsafe)?$/, 'Unsafe')] as Call)(rewritten), text)
	}

	/** `text` is that of a raw query. The other methods of an operation return operations, for its relations. */
	private watch(operation: unknown, text?: string): unknown {
		let answer: Promise<unknown> | undefined

		if (!isOperation(operation) || this.watched.has(operation)) return operation
		const get = (members: Members, name: string | symbol) => {
			const member = members[name]

			if (name === 'then' || name === 'catch' || name === 'finally') {
				return (...callbacks: unknown[]) => {
					answer ??= this.run(operation, text)
					return (answer[name] as Call).apply(answer, callbacks)
				}
			}
			if (typeof member !== 'function') return member
			return (...parameters: unknown[]) => this.watch((member as Call).apply(members, parameters))
		}
		const proxy = new Proxy<Members>(operation, { get })

		this.watched.add(proxy)
		return proxy
	}

	private async run(operation: PromiseLike<unknown>, text: string | undefined): Promise<unknown> {
		if (text === undefined) this.seal.admit('')
		else this.seal.checkOpen(text)
		refuseLeftovers(text ?? '')
		const answer = Promise.resolve(operation)

		this.running.add(answer)
		try {
			return await this.session.expect(answer)
		} catch (error) {
			this.mayStillRun ||= isQueryTimeout(error)
			throw error
		} finally {
			this.running.delete(answer)
		}
	}
}
