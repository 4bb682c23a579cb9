package pgoutbox.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Marks a method of a singleton bean that handles a queue's events.
 *
 * <pre>
 * &#64;OutboxHandler(queue = "billing", type = "placed")
 * void bill(Event&lt;Placed&gt; event) {
 *     invoices.save(new Invoice(event.aggregateId(), event.payload().total()));
 * }
 * </pre>
 *
 * <p>The method returns {@code void}, and takes one {@link pgoutbox.Event}, or a {@code List} of them for a batch. It
 * runs in a Spring transaction, which also removes the message. Any exception or error rolls that back.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface OutboxHandler {
    /** The queue's name. It may have a placeholder, such as {@code ${billing.queue}}. */
    String queue();

    /** The event types that the method handles. */
    String[] type();

    /** The aggregate types that it handles, by default all. A handler that names them wins over one that does not. */
    String[] aggregateType() default {};
}
