/** The starter's own parts, which any release may change. */
@NullMarked
package pgoutbox.spring.internal;

import org.jspecify.annotations.NullMarked;
