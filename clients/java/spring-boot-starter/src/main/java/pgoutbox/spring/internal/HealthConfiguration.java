package pgoutbox.spring.internal;

import java.util.List;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import pgoutbox.QueueWorker;

/** The indicators {@code outboxLiveness} and {@code outboxReadiness}. Each Boot has their types in another package. */
public final class HealthConfiguration {
    private HealthConfiguration() {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
    public static final class Boot3 {
        @Bean
        org.springframework.boot.actuate.health.HealthIndicator outboxLivenessHealthIndicator(Workers workers) {
            return () -> health(workers.failing(QueueWorker::isAlive));
        }

        @Bean
        org.springframework.boot.actuate.health.HealthIndicator outboxReadinessHealthIndicator(Workers workers) {
            return () -> health(workers.failing(QueueWorker::isReady));
        }

        private static org.springframework.boot.actuate.health.Health health(List<String> failing) {
            var health = new org.springframework.boot.actuate.health.Health.Builder();
            return (failing.isEmpty() ? health.up() : health.down().withDetail("queues", failing)).build();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    public static final class Boot4 {
        @Bean
        HealthIndicator outboxLivenessHealthIndicator(Workers workers) {
            return () -> health(workers.failing(QueueWorker::isAlive));
        }

        @Bean
        HealthIndicator outboxReadinessHealthIndicator(Workers workers) {
            return () -> health(workers.failing(QueueWorker::isReady));
        }

        private static Health health(List<String> failing) {
            return (failing.isEmpty() ? Health.up() : Health.down().withDetail("queues", failing)).build();
        }
    }
}
