// Lets a handler only read through Prisma's root client, and through all extensions of it.
//
// A guard of the pool would not do. Prisma can hide its pool, and sends the requests of several callers in the context
// of the first. So this file wraps two members that are not public, which each caller reaches in its own context.
import { apart, handlerOn, type RunningHandler } from '../../executor/outside.js'

interface Transaction {
	/** A callback has an "itx", and a list of operations a "batch". */
	kind: 'itx' | 'batch'
	id: string | number
	isolationLevel?: unknown
}

interface Request {
	action: string
	/** Only a raw query has a text. */
	args?: { query?: unknown } | undefined
	transaction?: Transaction | undefined
}

interface Engine {
	transaction(action: string, headers: object, options: object): Promise<{ id: string }>
}

interface RequestHandler {
	/** The client without its extensions. */
	client: { _engine: Engine; $executeRawUnsafe(text: string): { requestTransaction(tx: object): Promise<unknown> } }
	request(request: Request): Promise<unknown>
}

/** The requests that share a transaction of this file: a list of operations, or a single one. */
interface Group {
	begun: Promise<Transaction>
	last: Promise<unknown>
}

const READS = /^(find|aggregate$|count$|groupBy$)/
/** A single operation has no limits, and the handler's timeout covers it. */
const LIMITS = { maxWait: 86_400_000, timeout: 86_400_000 }

class Guard {
	private readonly send: RequestHandler['request']
	private readonly control: Engine['transaction']
	private readonly groups = new Map<unknown, Group>()
	/** The ids of the transactions that each handler has begun. */
	private readonly readOnly = new WeakMap<RunningHandler, Set<unknown>>()

	constructor(private readonly root: RequestHandler) {
		this.send = root.request.bind(root)
		this.control = root.client._engine.transaction.bind(root.client._engine)
	}

	install(): void {
		const { root } = this

		root.request = request => {
			const handler = handlerOn(root)

			return apart(() => (handler ? this.request(handler, request) : this.send(request)))
		}
		root.client._engine.transaction = (action, headers, options) => {
			const isNew = action === 'start' && !(options as { newTxId?: string }).newTxId
			const handler = isNew ? handlerOn(root) : undefined

			if (!handler) return apart(() => this.control(action, headers, options))
			return handler.expect(apart(() => this.begin(handler, headers, options)))
		}
	}

	private request(handler: RunningHandler, request: Request): Promise<unknown> {
		const { action, transaction } = request

		if (!transaction && READS.test(action)) return handler.expect(this.send(request))
		if (transaction?.kind !== 'itx') return handler.expect(this.sendInGroup(handler, request))
		if (!this.readOnly.get(handler)?.has(transaction.id)) return this.send(request)
		return handler.expect(this.sendReadOnly(handler, request))
	}

	private async begin(handler: RunningHandler, headers: object, options: object): Promise<{ id: string }> {
		const begun = await this.control('start', headers, options)
		const restriction = this.root.client.$executeRawUnsafe('SET TRANSACTION READ ONLY')

		try {
			await restriction.requestTransaction({ kind: 'itx', ...begun })
		} catch (error) {
			await this.control('rollback', headers, begun).catch(() => {})
			throw error
		}
		this.readOnly.set(handler, (this.readOnly.get(handler) ?? new Set()).add(begun.id))
		return begun
	}

	private async sendReadOnly(handler: RunningHandler, request: Request): Promise<unknown> {
		if (typeof request.args?.query === 'string') handler.checkSettings(request.args.query)
		try {
			return await this.send(request)
		} catch (error) {
			throw handler.explain(error)
		}
	}

	private beginGroup(handler: RunningHandler, isolationLevel: unknown): Group {
		const begun = this.begin(handler, {}, { ...LIMITS, isolationLevel })
			.then((info): Transaction => ({ kind: 'itx', ...info }))

		return { begun, last: begun }
	}

	/** The operations of a list arrive together and in order. The last one ends their transaction. */
	private async sendInGroup(handler: RunningHandler, request: Request): Promise<unknown> {
		const key = request.transaction?.id ?? request
		const group = this.groups.get(key) ?? this.beginGroup(handler, request.transaction?.isolationLevel)
		const send = async () => this.sendReadOnly(handler, { ...request, transaction: await group.begun })
		const answer = group.last.then(send)

		group.last = answer
		this.groups.set(key, group)
		const [outcome] = await Promise.allSettled([answer])

		if (group.last === answer) {
			this.groups.delete(key)
			if (outcome.status === 'fulfilled') await this.control('commit', {}, await group.begun)
			else await group.begun.then(begun => this.control('rollback', {}, begun)).catch(() => {})
		}
		return answer
	}
}

const guarded = new WeakSet<object>()

/** Returns the roots to guard: one for the client and its extensions, unless it is a mock. It can be called again. */
export function guardPrisma(prisma: object): object[] {
	const { _requestHandler: root } = prisma as { _requestHandler?: RequestHandler }

	if (typeof root?.client?._engine?.transaction !== 'function') return []
	if (!guarded.has(root)) new Guard(root).install()
	guarded.add(root)
	return [root]
}
