// After a deadlock, a worker with a batch handler receives single messages for a while. Those share fewer rows.

const FIRST_MS = 30_000
const MAX_MS = 600_000

export class BatchPause {
	private lengthMs = FIRST_MS
	private endsAt = -Infinity

	get isActive(): boolean {
		return performance.now() < this.endsAt
	}

	/** Each return to batches can cost another deadlock, so the pause doubles while they keep coming. */
	noteDeadlock(): void {
		const now = performance.now()

		// This batch was received before the pause.
		if (now < this.endsAt) return
		this.lengthMs = now - this.endsAt <= this.lengthMs ? Math.min(2 * this.lengthMs, MAX_MS) : FIRST_MS
		this.endsAt = now + this.lengthMs
	}
}
