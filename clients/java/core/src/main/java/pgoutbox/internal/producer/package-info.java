/** The calls that enqueue events. */
@NullMarked
package pgoutbox.internal.producer;

import org.jspecify.annotations.NullMarked;
