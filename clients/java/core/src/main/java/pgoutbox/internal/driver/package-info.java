/** Connections, and the guard that keeps a handler's statements inside its transaction. */
@NullMarked
package pgoutbox.internal.driver;

import org.jspecify.annotations.NullMarked;
