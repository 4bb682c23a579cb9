// A TCP proxy on loopback, with which a test takes the database away from one client.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'

export class Link {
	/** The connections that were refused, and those that were cut at their BEGIN. */
	failures = 0
	cutsAtBegin = false
	/** The next connection that sends this text is lost in silence, and its session stays. */
	losesAt: string | undefined
	/** The same, but the server still gets that text. */
	losesAfter: string | undefined
	/** With this, the client learns of such a loss, as from a firewall. The server still does not. */
	resetsLost = false
	private isUp = true
	private held: (() => void)[] | undefined
	private readonly sockets = new Set<Socket>()
	private readonly server = createServer({ noDelay: true }, socket => this.accept(socket))
	private readonly target: URL

	constructor(url: string) {
		this.target = new URL(url)
	}

	/** Returns the URL that leads through the proxy. */
	async listen(): Promise<string> {
		const url = new URL(this.target)

		await once(this.server.listen(0, '127.0.0.1').unref(), 'listening')
		url.port = String((this.server.address() as AddressInfo).port)
		return url.href
	}

	cut(): void {
		this.isUp = false
		for (const socket of this.sockets) socket.destroy()
	}

	mend(): void {
		this.isUp = true
	}

	/** Like a pooler whose server connections are all busy, it lets each BEGIN wait. */
	holdAtBegin(): void {
		this.held = []
	}

	letGo(): void {
		for (const send of this.held ?? []) send()
		this.held = undefined
	}

	private forward(data: Buffer, to: Socket): void {
		if (this.held && /begin/i.test(data.toString())) this.held.push(() => to.write(data))
		else to.write(data)
	}

	private fail(client: Socket): void {
		this.failures++
		client.resetAndDestroy()
	}

	private accept(client: Socket): void {
		if (!this.isUp) return this.fail(client)
		const server = connect({ host: this.target.hostname, port: Number(this.target.port), noDelay: true })
		let isLost = false

		client.on('data', data => this.cutsAtBegin && /begin/i.test(data.toString()) && this.fail(client))
		client.on('data', data => {
			const text = this.losesAt ?? this.losesAfter

			if (!text || !data.includes(text)) return
			if (this.losesAfter) server.write(data)
			this.losesAt = this.losesAfter = undefined
			isLost = true
			if (this.resetsLost) client.resetAndDestroy()
		})
		for (const [from, to] of [[client, server], [server, client]] as const) {
			this.sockets.add(from)
			from.on('error', () => {}).on('close', () => isLost || to.destroy())
			from.on('data', (data: Buffer) => isLost || this.forward(data, to))
		}
	}
}
