/** The values and texts that the other internal packages share. */
@NullMarked
package pgoutbox.internal.core;

import org.jspecify.annotations.NullMarked;
