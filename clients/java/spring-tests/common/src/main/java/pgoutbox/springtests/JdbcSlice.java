package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Import;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestPropertySource;
import org.springframework.transaction.annotation.Transactional;
import pgoutbox.OutgoingEvent;
import pgoutbox.spring.OutboxTemplate;
import pgoutbox.spring.test.AutoConfigureOutbox;
import pgoutbox.spring.test.OutboxTester;
import pgoutbox.springtests.shop.Shop;

/** The test of the slices without JPA. A subclass adds the slice's annotation. */
@AutoConfigureOutbox
@ContextConfiguration(classes = Shop.class)
@Import(PlainApps.Handler.class)
@TestPropertySource(properties = "spring.test.database.replace=none")
@Transactional // That of a subclass does not reach inherited methods.
abstract class JdbcSlice {
    @Test
    void aHandlersEventsAreListed(@Autowired OutboxTester tester, @Autowired OutboxTemplate outbox) throws Exception {
        Scripts.Call call = Scripts.callOf(() -> outbox.enqueue("invoice", 1, "issued", List.of()));
        tester.handle("plain", OutgoingEvent.of("order", 1, "run", call));

        assertThat(tester.enqueued()).extracting(OutgoingEvent::type).containsExactly("issued");
    }
}
