package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.time.Instant;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.transaction.AfterTransaction;
import org.springframework.transaction.annotation.Transactional;
import pgoutbox.OutgoingEvent;
import pgoutbox.RawJson;
import pgoutbox.spring.OutboxTemplate;
import pgoutbox.spring.test.AutoConfigureOutbox;
import pgoutbox.spring.test.OutboxTester;
import pgoutbox.springtests.shop.Account;
import pgoutbox.springtests.shop.Accounts;
import pgoutbox.springtests.shop.Shop;

/** The tests of {@code @DataJpaTest}. A subclass adds that annotation, whose package differs between the Boots. */
@AutoConfigureOutbox
@ContextConfiguration(classes = Shop.class)
@Import(PlainApps.Handler.class)
@TestPropertySource(properties = {"spring.test.database.replace=none", "outbox.queues.not-in-this-slice.timeout=1s"})
@Transactional // That of a subclass does not reach inherited methods.
abstract class JpaSlice {
    private final String name = Db.newName();

    @Autowired
    OutboxTester tester;

    @Autowired
    OutboxTemplate outbox;

    @Autowired
    Accounts accounts;

    private void handle(Scripts.Script script) throws Exception {
        tester.handle("plain", OutgoingEvent.of("order", name, "run", Scripts.callOf(script)));
    }

    @AfterTransaction
    void nothingRemains() {
        assertThat(Db.events(name, "1")).isEmpty();
        assertThat(Db.count("SELECT count(*) FROM accounts WHERE id = ?", name)).isZero();
    }

    @Test
    void aProducersEventsAreListedWithBootsJson() {
        outbox.enqueue("order", name, "placed", List.of(Instant.EPOCH));

        assertThat(tester.enqueued())
                .extracting(OutgoingEvent::payload)
                .containsExactly(new RawJson("[\"1970-01-01T00:00:00Z\"]"));
    }

    @Test
    void aHandlerRunsInTheTestsTransaction() throws Exception {
        accounts.save(new Account(name));
        handle(() -> accounts.save(accounts.findById(name).orElseThrow().depositWithEvent()));

        assertThat(accounts.findById(name).orElseThrow().balance()).isOne();
        assertThat(tester.enqueued()).extracting(OutgoingEvent::type).containsExactly("Deposited");
    }

    @Test
    void aFailureUndoesOnlyTheHandlersWork() {
        accounts.save(new Account(name));
        assertThatThrownBy(() -> handle(() -> {
                    accounts.save(accounts.findById(name).orElseThrow().depositWithEvent());
                    throw new IOException();
                }))
                .isInstanceOf(IOException.class);

        assertThat(accounts.findById(name).orElseThrow().balance()).isZero();
        assertThat(tester.enqueued()).isEmpty();
    }

    @Test
    void aSavepointKeepsWhatJpaHadPutOff(@Autowired DataSource dataSource) throws Exception {
        JdbcClient jdbc = JdbcClient.create(dataSource);
        handle(() -> {
            accounts.save(new Account(name));
            jdbc.sql("SAVEPOINT a").update();
            outbox.enqueue("order", name, "undone", List.of());
            jdbc.sql("ROLLBACK TO a").update();
        });

        assertThat(jdbc.sql("SELECT id FROM accounts").query(String.class).list())
                .contains(name);
        assertThat(tester.enqueued()).isEmpty();
    }

    @Test
    void aHandlerThatIsNotImportedIsNamed() {
        assertThatThrownBy(() -> tester.handle("scripted")).hasMessageContainingAll("\"scripted\"", "@Import");
    }
}
