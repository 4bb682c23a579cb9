package pgoutbox.spring.internal;

import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanNotOfRequiredTypeException;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.transaction.PlatformTransactionManager;
import pgoutbox.spring.OutboxProperties;

/** Finds the transaction managers that the properties choose. */
public final class TransactionManagers {
    private final BeanFactory beans;
    private final OutboxProperties properties;

    public TransactionManagers(BeanFactory beans, OutboxProperties properties) {
        this.beans = beans;
        this.properties = properties;
    }

    public PlatformTransactionManager ofProducers() {
        return find("outbox.transaction-manager", properties.transactionManager());
    }

    PlatformTransactionManager ofQueue(String queue) {
        OutboxProperties.Queue options = properties.queues().get(queue);
        return options == null || options.transactionManager() == null
                ? ofProducers()
                : find("outbox.queues." + queue + ".transaction-manager", options.transactionManager());
    }

    private PlatformTransactionManager find(String property, @Nullable String name) {
        try {
            return name == null
                    ? beans.getBean(PlatformTransactionManager.class)
                    : beans.getBean(name, PlatformTransactionManager.class);
        } catch (NoSuchBeanDefinitionException | BeanNotOfRequiredTypeException e) {
            // With that cause, Boot would print its own analysis instead of this message.
            throw new IllegalStateException(
                    "set " + property + " to the name of a transaction manager's bean: " + e.getMessage());
        }
    }
}
