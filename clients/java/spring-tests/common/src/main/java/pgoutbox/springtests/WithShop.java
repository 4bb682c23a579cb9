package pgoutbox.springtests;

import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SpanProcessor;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.PayloadApplicationEvent;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.core.annotation.Order;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalApplicationListener;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionTemplate;
import pgoutbox.Event;
import pgoutbox.Hook;
import pgoutbox.spring.AttemptInitializer;
import pgoutbox.spring.OutboxHandler;
import pgoutbox.spring.OutboxTemplate;
import pgoutbox.springtests.shop.Accounts;
import pgoutbox.springtests.shop.Notes;
import pgoutbox.springtests.shop.Shop;
import pgoutbox.springtests.shop.Tenants;

/** The tests that extend this class share one running application, with Boot's defaults. */
abstract class WithShop {
    static final InMemorySpanExporter SPANS = InMemorySpanExporter.create();

    static final ThreadLocal<List<String>> ENTERED_HOOKS = ThreadLocal.withInitial(ArrayList::new);

    static final ConfigurableApplicationContext SHOP = new SpringApplicationBuilder(Shop.class, Beans.class)
            .properties("spring.threads.virtual.enabled=true")
            .run();

    final OutboxTemplate outbox = SHOP.getBean(OutboxTemplate.class);
    final TransactionTemplate transaction = SHOP.getBean(TransactionTemplate.class);
    final JdbcClient jdbc = SHOP.getBean(JdbcClient.class);
    final Accounts accounts = SHOP.getBean(Accounts.class);
    final Notes notes = SHOP.getBean(Notes.class);
    final Service service = SHOP.getBean(Service.class);
    final String name = Db.newName();

    static String outcomeOf(Scripts.Script script) {
        return Scripts.outcomeOf("scripted", script);
    }

    void insertNote() {
        jdbc.sql("INSERT INTO notes (name) VALUES (?)").param(name).update();
    }

    void enqueue(String type) {
        outbox.enqueue("order", name, type, new Scripts.Call(name));
    }

    record BeforeCommit(Runnable work) {}

    record AfterCommit(Runnable work) {}

    record Priced(long id, BigDecimal total, Instant at) {}

    /** A proxy, whose methods run work with a propagation or in a phase. */
    static class Service {
        @Transactional
        void required(Runnable work) {
            work.run();
        }

        @Transactional(readOnly = true)
        void readOnly(Runnable work) {
            work.run();
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        void requiresNew(Runnable work) {
            work.run();
        }

        @Transactional(propagation = Propagation.NOT_SUPPORTED)
        void notSupported(Runnable work) {
            work.run();
        }

        @Transactional(propagation = Propagation.MANDATORY)
        void mandatory(Runnable work) {
            work.run();
        }

        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        void on(BeforeCommit event) {
            event.work().run();
        }
    }

    /** Modulith would store the events of an annotated listener for this phase, and a lambda has no JSON. */
    static void afterCommit(Runnable work) {
        var listener = TransactionalApplicationListener.<AfterCommit>forPayload(
                event -> event.work().run());
        listener.onApplicationEvent(new PayloadApplicationEvent<>(SHOP, new AfterCommit(work)));
    }

    static class Handlers {
        final BlockingQueue<Priced> prices = new LinkedBlockingQueue<>();

        @OutboxHandler(queue = "scripted", type = "run")
        void run(Event<Scripts.Call> event) throws Exception {
            Scripts.run(event.payload());
        }

        @OutboxHandler(queue = "batches", type = "run")
        void runAll(List<Event<Scripts.Call>> events) throws Exception {
            for (Event<Scripts.Call> event : events) {
                Scripts.run(event.payload());
            }
        }

        @OutboxHandler(
                queue = "${no.such.property:typed}",
                type = {"priced", "repriced"})
        void price(Event<Priced> event) {
            prices.add(event.payload());
        }

        @OutboxHandler(queue = "typed", type = "priced", aggregateType = "gift")
        void priceGift(Event<Priced> event) {
            throw new IllegalStateException("a gift has no price: " + event.id());
        }
    }

    abstract static class GenericHandler<T> {
        @Transactional
        @OutboxHandler(queue = "scripted", type = "through a proxy")
        void handle(Event<T> event) throws Exception {
            work(event.payload());
        }

        abstract void work(T payload) throws Exception;
    }

    static class ProxiedHandler extends GenericHandler<Scripts.Call> {
        /** This is null in the proxy itself. */
        private final List<Scripts.Call> calls = new ArrayList<>();

        @Override
        void work(Scripts.Call call) throws Exception {
            calls.add(call);
            Scripts.run(call);
        }
    }

    @Import({Service.class, Handlers.class, ProxiedHandler.class, KotlinHandlers.class})
    static class Beans {
        @Bean
        SpanProcessor spans() {
            return SimpleSpanProcessor.create(SPANS);
        }

        @Bean
        AttemptInitializer tenant() {
            return (queue, messages) -> {
                String tenant = messages.get(0).headers().get("tenant");
                if (tenant != null) {
                    Tenants.CURRENT.set(tenant);
                }
            };
        }

        @Bean
        @Order(2)
        Hook inner() {
            return hook("inner");
        }

        @Bean
        @Order(1)
        Hook outer() {
            return hook("outer");
        }

        private static Hook hook(String name) {
            return (connection, messages, next) -> {
                ENTERED_HOOKS.get().add(name);
                next.proceed();
                ENTERED_HOOKS.get().remove(name);
            };
        }
    }
}
