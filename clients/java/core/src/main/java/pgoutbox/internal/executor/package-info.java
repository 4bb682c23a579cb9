/** Finds the handlers of messages, and runs them inside their hooks. */
@NullMarked
package pgoutbox.internal.executor;

import org.jspecify.annotations.NullMarked;
