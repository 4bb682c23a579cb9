package pgoutbox.springtests;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.zaxxer.hikari.HikariDataSource;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import pgoutbox.Event;
import pgoutbox.spring.OutboxAutoConfiguration;
import pgoutbox.spring.OutboxHandler;

/** Small applications without JPA, which start quickly. Their mapper is Jackson 2's, also with Boot 4. */
final class PlainApps {
    private PlainApps() {}

    static HikariDataSource newPool() {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl(Db.URL);
        pool.setMaximumPoolSize(5);
        pool.setMinimumIdle(0);
        return pool;
    }

    static ApplicationContextRunner withoutDatabase() {
        return new ApplicationContextRunner()
                .withConfiguration(AutoConfigurations.of(OutboxAutoConfiguration.class))
                .withBean(ObjectMapper.class);
    }

    static ApplicationContextRunner with(Supplier<DataSource> dataSource) {
        return withoutDatabase()
                .withBean("dataSource", DataSource.class, dataSource)
                .withUserConfiguration(Transactions.class);
    }

    static ApplicationContextRunner withPool() {
        return with(PlainApps::newPool);
    }

    static void insertNote(ApplicationContext app, String name) {
        JdbcClient.create(app.getBean("dataSource", DataSource.class))
                .sql("INSERT INTO notes (name) VALUES (?)")
                .param(name)
                .update();
    }

    @EnableTransactionManagement(proxyTargetClass = true)
    static class Transactions {
        @Bean
        JdbcTransactionManager transactionManager(DataSource dataSource) {
            return new JdbcTransactionManager(dataSource);
        }
    }

    static class Handler {
        @OutboxHandler(queue = "plain", type = "run")
        void run(Event<Scripts.Call> event) throws Exception {
            Scripts.run(event.payload());
        }
    }
}
