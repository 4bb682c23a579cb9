/** Payloads with Jackson 2. */
@NullMarked
package pgoutbox.jackson2;

import org.jspecify.annotations.NullMarked;
