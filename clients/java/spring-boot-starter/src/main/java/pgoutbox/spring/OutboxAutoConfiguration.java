package pgoutbox.spring;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.sql.init.dependency.DependsOnDatabaseInitialization;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.core.env.Environment;
import pgoutbox.Outbox;
import pgoutbox.spi.JsonCodec;
import pgoutbox.spi.Observer;
import pgoutbox.spring.internal.Codecs;
import pgoutbox.spring.internal.DatabasePostProcessor;
import pgoutbox.spring.internal.HealthConfiguration;
import pgoutbox.spring.internal.MicrometerConfiguration;
import pgoutbox.spring.internal.ModulithConfiguration;
import pgoutbox.spring.internal.QueueFactory;
import pgoutbox.spring.internal.TransactionManagers;
import pgoutbox.spring.internal.Workers;

/** Declares an {@link OutboxTemplate}, and runs a worker for each queue that has an {@link OutboxHandler}. */
@AutoConfiguration(afterName = "org.springframework.modulith.events.config.EventExternalizationAutoConfiguration")
@EnableConfigurationProperties(OutboxProperties.class)
@Import({
    HealthConfiguration.Boot3.class,
    HealthConfiguration.Boot4.class,
    MicrometerConfiguration.class,
    ModulithConfiguration.class
})
public final class OutboxAutoConfiguration {
    OutboxAutoConfiguration() {}

    @Bean
    static DatabasePostProcessor outboxDatabasePostProcessor() {
        return new DatabasePostProcessor();
    }

    @Bean
    @ConditionalOnMissingBean
    Outbox pgOutbox(BeanFactory beans, ObjectProvider<JsonCodec> codec, ObjectProvider<Observer> observer) {
        return Outbox.create(codec.getIfAvailable(() -> Codecs.ofMapperIn(beans)))
                .withObserver(observer.getIfAvailable(() -> Observer.NONE));
    }

    @Bean
    @ConditionalOnMissingBean
    @DependsOnDatabaseInitialization
    OutboxTemplate outboxTemplate(Outbox outbox, BeanFactory beans, OutboxProperties properties) {
        return new OutboxTemplate(outbox, new TransactionManagers(beans, properties).ofProducers());
    }

    @Bean
    @DependsOnDatabaseInitialization
    Workers outboxWorkers(
            Outbox outbox,
            ConfigurableListableBeanFactory beans,
            OutboxProperties properties,
            Environment environment) {
        QueueFactory factory = new QueueFactory(outbox, beans, properties, environment);
        return new Workers(factory, properties.workers().enabled());
    }
}
