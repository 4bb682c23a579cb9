package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.params.provider.Arguments.arguments;

import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collections;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.core.io.UrlResource;
import org.springframework.modulith.events.EventExternalizationConfiguration;
import org.springframework.modulith.events.core.ConditionalEventListener;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import pgoutbox.Event;
import pgoutbox.spring.OutboxAutoConfiguration;
import pgoutbox.spring.OutboxHandler;
import pgoutbox.spring.OutboxProperties;
import pgoutbox.springtests.Scripts.Call;
import reactor.core.publisher.Mono;

/** A wrong set-up fails the start, with the name of its bean or property. */
@SuppressWarnings({"UnusedMethod", "UnusedVariable"})
class StartTest {
    private final ApplicationContextRunner runner = PlainApps.withPool();

    private static void assertFails(ApplicationContextRunner runner, String... texts) {
        runner.run(app -> {
            for (String text : texts) {
                assertThat(app).getFailure().hasStackTraceContaining(text);
            }
        });
    }

    static class ReturnsFuture {
        @OutboxHandler(queue = "plain", type = "run")
        CompletableFuture<Void> handle(Event<Call> event) {
            return new CompletableFuture<>();
        }
    }

    static class ReturnsMono {
        @OutboxHandler(queue = "plain", type = "run")
        Mono<Void> handle(Event<Call> event) {
            return Mono.empty();
        }
    }

    @Async
    static class Asynchronous {
        @OutboxHandler(queue = "plain", type = "run")
        void handle(Event<Call> event) {}
    }

    static class OwnTransaction {
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        @OutboxHandler(queue = "plain", type = "run")
        void handle(Event<Call> event) {}
    }

    static class TakesPayload {
        @OutboxHandler(queue = "plain", type = "run")
        void handle(Call call) {}
    }

    static class TakesAnyEvent {
        @OutboxHandler(queue = "plain", type = "run")
        void handle(Event<?> event) {}
    }

    @Transactional
    static class PrivateInProxy {
        @OutboxHandler(queue = "plain", type = "run")
        private void handle(Event<Call> event) {}

        void other() {}
    }

    @Transactional
    static class FinalInProxy {
        @OutboxHandler(queue = "plain", type = "run")
        final void handle(Event<Call> event) {}
    }

    static Stream<Arguments> wrongHandlers() {
        return Stream.of(
                arguments(ReturnsFuture.class, "must return void"),
                arguments(ReturnsMono.class, "must return void"),
                arguments(SuspendingHandler.class, "must not suspend"),
                arguments(Asynchronous.class, "@Async"),
                arguments(OwnTransaction.class, "propagation"),
                arguments(TakesPayload.class, "Event<T>"),
                arguments(TakesAnyEvent.class, "Event<Placed>"),
                arguments(PrivateInProxy.class, "private or final"),
                arguments(FinalInProxy.class, "private or final"));
    }

    @ParameterizedTest
    @MethodSource("wrongHandlers")
    void aWrongHandlerIsRefused(Class<?> handler, String reason) {
        assertFails(runner.withBean("wrong", handler), "handle() of the bean \"wrong\"", reason);
    }

    @Test
    void twoHandlersOfOneTypeAreRefused() {
        assertFails(
                runner.withBean("first", PlainApps.Handler.class).withBean("second", PlainApps.Handler.class),
                "run() of the bean \"second\"");
    }

    @Test
    void aPrototypeIsRefused() {
        assertFails(
                runner.withBean(
                        "wrong", PlainApps.Handler.class, PlainApps.Handler::new, bean -> bean.setScope("prototype")),
                "\"wrong\"",
                "singleton");
    }

    @ParameterizedTest
    @CsvSource({
        "outbox.queues.plain.concurency=2, outbox.queues.plain.concurency",
        "outbox.queues.plan.concurrency=2, outbox.queues.plan is set",
        "outbox.queues.plain.concurrency=0, outbox.queues.plain: concurrency",
        "outbox.queues.plain.timeout=0s, outbox.queues.plain: timeout",
        "outbox.queues.plain.poll-interval=0s, outbox.queues.plain: pollInterval",
        "outbox.queues.plain.batch-size=10, outbox.queues.plain: batchSize",
        "outbox.queues.plain.listen-url=localhost, outbox.queues.plain: listen-url",
        "outbox.queues.plain.transaction-manager=absent, set outbox.queues.plain.transaction-manager"
    })
    void aWrongPropertyIsRefused(String property, String text) {
        assertFails(runner.withBean(PlainApps.Handler.class).withPropertyValues(property), text);
    }

    @Test
    void aLimitWithoutAUnitIsInSeconds() {
        runner.withBean(PlainApps.Handler.class)
                .withPropertyValues("outbox.queues.plain.timeout=30", "outbox.queues.plain.stop-grace=20")
                .run(app -> assertThat(
                                app.getBean(OutboxProperties.class).queues().get("plain"))
                        .extracting(OutboxProperties.Queue::timeout, OutboxProperties.Queue::stopGrace)
                        .containsExactly(Duration.ofSeconds(30), Duration.ofSeconds(20)));
    }

    @Test
    void twoManagersNeedAChoice() {
        assertFails(runner.withUserConfiguration(DataSourceTest.Other.class), "set outbox.transaction-manager");
    }

    @Test
    void aMapperIsNeeded() {
        assertFails(
                new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(OutboxAutoConfiguration.class)),
                "JsonMapper");
    }

    static final class FinalPool extends HikariDataSource {}

    @Test
    void onlyHandlersNeedADataSourceThatCanBeProxied() {
        ApplicationContextRunner withFinalPool = PlainApps.with(() -> {
            FinalPool pool = new FinalPool();
            pool.setJdbcUrl(Db.URL);
            return pool;
        });

        withFinalPool.run(app -> assertThat(app).hasSingleBean(FinalPool.class));
        assertFails(withFinalPool.withBean(PlainApps.Handler.class), "\"transactionManager\"", "DelegatingDataSource");
    }

    @Test
    void aSecondExternalizerIsRefused() {
        ApplicationContextRunner modulith = runner.withBean(
                EventExternalizationConfiguration.class,
                () -> EventExternalizationConfiguration.defaults("shop").build());
        ApplicationContextRunner withKafka =
                modulith.withBean("kafka", ConditionalEventListener.class, () -> event -> true);

        assertFails(withKafka, "[kafka]", "outbox.modulith.enabled=false");
        assertFails(modulith.withPropertyValues("spring.modulith.events.externalization.mode=outbox"), "sent twice");
        withKafka
                .withPropertyValues("outbox.modulith.enabled=false")
                .run(app -> assertThat(app).hasNotFailed().doesNotHaveBean("outboxExternalizer"));
    }

    @Test
    void thePropertiesHaveMetadata() throws IOException {
        StringBuilder all = new StringBuilder();
        for (URL url : Collections.list(
                getClass().getClassLoader().getResources("META-INF/spring-configuration-metadata.json"))) {
            all.append(new UrlResource(url).getContentAsString(StandardCharsets.UTF_8));
        }

        assertThat(all.toString().contains("Whether this process runs its handlers"))
                .isTrue();
        assertThat(all.toString().contains("\"outbox.queues\"")).isTrue();
    }
}
