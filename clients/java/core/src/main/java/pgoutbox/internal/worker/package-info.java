/** A queue's loop: it decides when to receive, begin, commit and give back. */
@NullMarked
package pgoutbox.internal.worker;

import org.jspecify.annotations.NullMarked;
