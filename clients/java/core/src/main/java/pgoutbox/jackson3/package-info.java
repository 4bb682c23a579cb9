/** Payloads with Jackson 3. */
@NullMarked
package pgoutbox.jackson3;

import org.jspecify.annotations.NullMarked;
