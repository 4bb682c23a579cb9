import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'

const PATIENCE_MS = 60_000

/** Waits until the function returns the expected value. */
export async function until(actual: () => unknown, expected: unknown): Promise<void> {
	for (const deadline = performance.now() + PATIENCE_MS; ; await sleep(25)) {
		try {
			return assert.deepEqual(await actual(), expected)
		} catch (error) {
			if (performance.now() > deadline) throw error
		}
	}
}
