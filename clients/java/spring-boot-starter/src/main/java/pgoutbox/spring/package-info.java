/** Enqueues and handles events in the transactions of Spring Boot. */
@NullMarked
package pgoutbox.spring;

import org.jspecify.annotations.NullMarked;
