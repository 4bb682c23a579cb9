package pgoutbox.spring.internal;

import java.util.List;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.modulith.events.EventExternalizationConfiguration;
import org.springframework.modulith.events.core.ConditionalEventListener;
import org.springframework.util.Assert;
import pgoutbox.spring.OutboxTemplate;

/** Takes the place of a broker's module in Spring Modulith. */
@Configuration(proxyBeanMethods = false)
@ConditionalOnClass(name = "org.springframework.modulith.events.support.BrokerRouting")
@ConditionalOnBean(type = "org.springframework.modulith.events.EventExternalizationConfiguration")
@ConditionalOnProperty(
        name = {"outbox.modulith.enabled", "spring.modulith.events.externalization.enabled"},
        matchIfMissing = true)
public final class ModulithConfiguration {
    private static final String MODE = "spring.modulith.events.externalization.mode";

    @Bean
    Externalizer outboxExternalizer(
            EventExternalizationConfiguration configuration, OutboxTemplate outbox, ListableBeanFactory beans) {
        return new Externalizer(configuration, outbox, beans);
    }

    /** Boot adds this listener to the transaction manager that it declares. */
    @Bean
    @ConditionalOnClass(name = {"org.hibernate.Session", "org.springframework.data.domain.DomainEvents"})
    UnsavedEvents outboxUnsavedEvents(ObjectProvider<EventExternalizationConfiguration> configuration) {
        return new UnsavedEvents(event -> configuration.getObject().supports(event));
    }

    @Bean
    SmartInitializingSingleton outboxOnlyExternalizerCheck(ListableBeanFactory beans, Environment environment) {
        return () -> {
            List<String> others = List.of(beans.getBeanNamesForType(ConditionalEventListener.class));
            String remedy = ", so each event would be sent twice; remove it, or set outbox.modulith.enabled=false";

            Assert.state(others.isEmpty(), "a broker's module of Spring Modulith declares " + others + remedy);
            Assert.state(
                    !"outbox".equalsIgnoreCase(environment.getProperty(MODE)),
                    MODE + "=outbox chooses another library's outbox" + remedy);
        };
    }
}
