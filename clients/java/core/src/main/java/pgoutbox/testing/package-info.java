/** Helpers for tests that need no NATS. */
@NullMarked
package pgoutbox.testing;

import org.jspecify.annotations.NullMarked;
