package pgoutbox.spring.internal;

import java.util.Objects;
import javax.sql.DataSource;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.PlatformTransactionManager;

/** Connects the starter to the application's data sources and transaction managers. */
public final class DatabasePostProcessor implements BeanPostProcessor {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof PlatformTransactionManager manager) {
            Database.attach(name, manager);
        } else if (bean instanceof TransactionAwareDataSourceProxy aware) {
            // Its connections belong to the current transaction, and managers go straight to its target.
            aware.setTargetDataSource(DataSourceAdvice.advise(Objects.requireNonNull(aware.getTargetDataSource())));
        } else if (bean instanceof DataSource dataSource) {
            return DataSourceAdvice.advise(dataSource);
        } else if (bean instanceof DataSourcePoolMetadataProvider provider) {
            // Boot reads Hikari's numbers from a private field, which is empty in a proxy.
            return (DataSourcePoolMetadataProvider)
                    dataSource -> provider.getDataSourcePoolMetadata(DataSourceAdvice.poolOf(dataSource));
        }
        return bean;
    }
}
