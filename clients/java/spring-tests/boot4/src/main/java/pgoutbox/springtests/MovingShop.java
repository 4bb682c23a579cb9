package pgoutbox.springtests;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.modulith.events.EventExternalizationConfiguration;
import org.springframework.modulith.events.support.EventExternalizerModuleListener;
import org.springframework.transaction.support.TransactionTemplate;
import pgoutbox.springtests.shop.Accounts;
import pgoutbox.springtests.shop.Deposited;
import pgoutbox.springtests.shop.Shop;

/**
 * The application of t/modulith.pl. With {@code --old-broker}, it is the old version. Its writers change ten accounts
 * until its standard input ends. With {@code --writers=0}, it has no traffic.
 */
public final class MovingShop {
    /** Modulith's own listener, as a broker's module declares it. A table stands for the broker. */
    @Bean
    @ConditionalOnProperty("old-broker")
    EventExternalizerModuleListener oldBroker(EventExternalizationConfiguration configuration) {
        return new EventExternalizerModuleListener(configuration, (payload, target) -> {
            Deposited.Public event = (Deposited.Public) payload;
            Db.JDBC
                    .sql("INSERT INTO old_broker VALUES (?, ?)")
                    .params(event.account(), event.balance())
                    .update();
            return CompletableFuture.completedFuture(null);
        });
    }

    public static void main(String[] arguments) throws Exception {
        try (ConfigurableApplicationContext app =
                new SpringApplicationBuilder(Shop.class, MovingShop.class).run(arguments)) {
            CompletableFuture<Void> end = new CompletableFuture<>();
            var writers = IntStream.range(0, app.getEnvironment().getProperty("writers", Integer.class, 2))
                    .mapToObj(i -> CompletableFuture.runAsync(() -> write(app, end), task -> new Thread(task).start()))
                    .toList();
            System.in.readAllBytes();
            end.complete(null);
            writers.forEach(CompletableFuture::join);
        }
    }

    private static void write(ConfigurableApplicationContext app, CompletableFuture<Void> end) {
        Accounts accounts = app.getBean(Accounts.class);
        TransactionTemplate transaction = app.getBean(TransactionTemplate.class);
        while (!end.isDone()) {
            // The pause leaves a core to the version that is starting.
            LockSupport.parkNanos(Duration.ofMillis(10).toNanos());
            String id = String.valueOf(ThreadLocalRandom.current().nextInt(10));
            try {
                transaction.executeWithoutResult(status -> {
                    accounts.save(accounts.findById(id).orElseThrow().depositWithEvent());
                    if (ThreadLocalRandom.current().nextInt(10) == 0) {
                        status.setRollbackOnly();
                    }
                });
            } catch (OptimisticLockingFailureException expected) {
                // Another writer has changed the account first.
            }
        }
    }
}
