/** {@link pgoutbox.Outbox} enqueues events, and a {@link pgoutbox.QueueWorker} handles them. */
@NullMarked
package pgoutbox;

import org.jspecify.annotations.NullMarked;
