package pgoutbox.spring.internal;

import java.util.Map;
import java.util.UUID;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.PayloadApplicationEvent;
import org.springframework.context.event.EventListener;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.expression.spel.support.StandardEvaluationContext;
import org.springframework.modulith.events.EventExternalizationConfiguration;
import org.springframework.modulith.events.RoutingTarget;
import org.springframework.modulith.events.support.BrokerRouting;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import pgoutbox.OutgoingEvent;
import pgoutbox.spring.OutboxTemplate;

/** Enqueues each event that Spring Modulith selects, in its publisher's transaction. */
final class Externalizer {
    private final EventExternalizationConfiguration configuration;
    private final OutboxTemplate outbox;
    private final StandardEvaluationContext expressions = new StandardEvaluationContext();

    Externalizer(EventExternalizationConfiguration configuration, OutboxTemplate outbox, BeanFactory beans) {
        this.configuration = configuration;
        this.outbox = outbox;
        expressions.setBeanResolver(new BeanFactoryResolver(beans));
    }

    /** This goes first, so that an event precedes those that its other listeners publish. */
    @EventListener
    @Order(Ordered.HIGHEST_PRECEDENCE)
    void enqueue(ApplicationEvent published) {
        Object event = published instanceof PayloadApplicationEvent<?> wrapper ? wrapper.getPayload() : published;
        if (configuration.supports(event)) {
            outbox.enqueue(outgoing(event));
        }
    }

    /** As in Modulith's modules for brokers, the expressions and the headers see the mapped event. */
    private OutgoingEvent outgoing(Object event) {
        Object payload = configuration.map(event);
        Assert.state(!isMessage(payload), "map an event to its payload, not to a Message, and use headers()");
        RoutingTarget target = configuration.determineTarget(event);
        BrokerRouting routing = BrokerRouting.of(target, expressions);
        // For a target without a key, getKey() can return the target's expression.
        String key = target.getKey() == null ? null : routing.getKey(payload);

        OutgoingEvent outgoing = OutgoingEvent.of(
                routing.getTarget(payload),
                key != null ? key : UUID.randomUUID(),
                event.getClass().getSimpleName(),
                payload);
        for (Map.Entry<String, Object> header :
                configuration.getHeadersFor(payload).entrySet()) {
            Object value = header.getValue();
            Assert.state(
                    value != null && !value.getClass().isArray(),
                    "the header " + header.getKey() + " needs a value that can be written as text");
            outgoing = outgoing.withHeader(header.getKey(), String.valueOf(value));
        }
        return outgoing;
    }

    private static boolean isMessage(Object payload) {
        return ClassUtils.getAllInterfacesAsSet(payload).stream()
                .anyMatch(type -> type.getName().equals("org.springframework.messaging.Message"));
    }
}
