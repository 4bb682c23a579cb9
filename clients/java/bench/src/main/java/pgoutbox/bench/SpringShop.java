package pgoutbox.bench;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.modulith.events.ApplicationModuleListener;
import org.springframework.stereotype.Component;
import org.springframework.transaction.support.TransactionTemplate;
import pgoutbox.Event;
import pgoutbox.spring.OutboxHandler;
import pgoutbox.spring.OutboxTemplate;
import tools.jackson.databind.json.JsonMapper;

/**
 * Publishes {@code --events} with {@code --payload}, and prints the rate of their last quarter, up to the last
 * listener's commit. The profile {@code starter}, {@code modulith} or {@code bare} chooses their way.
 */
@SpringBootApplication
public class SpringShop {
    private static final int WRITERS = 4;

    @Entity
    @Table(name = "sent")
    static class Sent {
        @Id
        int n;
    }

    @Entity
    @Table(name = "effects")
    static class Effect {
        @Id
        int n;

        static Effect of(Order order) {
            Effect effect = new Effect();
            effect.n = order.total();
            return effect;
        }
    }

    @Component
    @Profile("starter")
    record Handler(EntityManager entities) {
        @OutboxHandler(queue = "shop", type = "placed")
        void on(Event<Order> event) {
            entities.persist(Effect.of(event.payload()));
        }
    }

    @Component
    @Profile("modulith")
    static class Listener {
        private final EntityManager entities;

        Listener(EntityManager entities) {
            this.entities = entities;
        }

        @ApplicationModuleListener
        void on(Order order) {
            entities.persist(Effect.of(order));
        }
    }

    public static void main(String[] arguments) throws InterruptedException {
        try (var app = SpringApplication.run(SpringShop.class, arguments)) {
            int events = app.getEnvironment().getRequiredProperty("events", Integer.class);
            int counted = events / 4;

            send(app, 0, events - counted);
            long start = System.nanoTime();
            send(app, events - counted, events);
            System.out.println(Math.round(counted * 1e9 / (System.nanoTime() - start)));
        }
    }

    /** Returns when all these events have their effects. */
    private static void send(ApplicationContext app, int first, int end) throws InterruptedException {
        Runnable writer = writer(app, new AtomicInteger(first), end);
        List<CompletableFuture<Void>> writers = Stream.generate(
                        () -> CompletableFuture.runAsync(writer, task -> new Thread(task).start()))
                .limit(WRITERS)
                .toList();
        writers.forEach(CompletableFuture::join);

        JdbcTemplate jdbc = app.getBean(JdbcTemplate.class);
        while (jdbc.queryForObject("SELECT count(*) FROM effects", Integer.class) < end) {
            Thread.sleep(20);
        }
    }

    private static Runnable writer(ApplicationContext app, AtomicInteger next, int end) {
        Order order =
                app.getBean(JsonMapper.class).readValue(app.getEnvironment().getProperty("payload"), Order.class);
        EntityManager entities = app.getBean(EntityManager.class);
        TransactionTemplate transaction = app.getBean(TransactionTemplate.class);
        Consumer<Order> publish = publisher(app);

        return () -> {
            for (int n = next.getAndIncrement(); n < end; n = next.getAndIncrement()) {
                Sent sent = new Sent();
                sent.n = n;
                transaction.executeWithoutResult(status -> {
                    entities.persist(sent);
                    publish.accept(order.withTotal(sent.n));
                });
            }
        };
    }

    private static Consumer<Order> publisher(ApplicationContext app) {
        if (app.getEnvironment().matchesProfiles("starter")) {
            OutboxTemplate outbox = app.getBean(OutboxTemplate.class);
            return event -> outbox.enqueue("order", event.total(), "placed", event);
        }
        if (app.getEnvironment().matchesProfiles("modulith")) {
            return app::publishEvent;
        }
        // The floor has the two transactions, and stores no event.
        EntityManager entities = app.getBean(EntityManager.class);
        TransactionTemplate transaction = app.getBean(TransactionTemplate.class);
        Executor listeners = app.getBean("applicationTaskExecutor", Executor.class);
        return event ->
                listeners.execute(() -> transaction.executeWithoutResult(status -> entities.persist(Effect.of(event))));
    }
}
