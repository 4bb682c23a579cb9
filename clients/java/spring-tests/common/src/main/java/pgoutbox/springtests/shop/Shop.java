package pgoutbox.springtests.shop;

import java.util.Map;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.modulith.events.EventExternalizationConfiguration;

/** An application with JPA and Modulith. Each test adds its own beans. */
@SpringBootConfiguration
@EnableAutoConfiguration
public class Shop {
    @Bean
    EventExternalizationConfiguration externalization() {
        return EventExternalizationConfiguration.defaults("pgoutbox.springtests")
                .mapping(Deposited.class, event -> new Deposited.Public(event.account(), event.balance()))
                .headers(Deposited.Public.class, event -> Map.of("balance", event.balance()))
                .build();
    }
}
