package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.Test;
import org.springframework.modulith.events.Externalized;
import org.springframework.transaction.UnexpectedRollbackException;
import pgoutbox.RefusedException;
import pgoutbox.springtests.shop.Account;
import pgoutbox.springtests.shop.Deposited;

class ModulithTest extends WithShop {
    @Externalized("#{'sale-' + shop()}")
    record SaleStarted(String shop) {}

    @Externalized("shop::#{shop()}")
    record Described(String shop, String text) {}

    record Internal(String shop) {}

    private int balance() {
        return Db.count("SELECT balance FROM accounts WHERE id = ?", name);
    }

    @Test
    void anEventHasItsMappingKeyAndHeaders() {
        accounts.save(new Account(name).depositWithEvent());

        assertThat(Db.events(
                        name, "concat_ws(' ', aggregate_type, event_type, payload - 'account', headers->'balance')"))
                .containsExactly("account Deposited {\"balance\": 1} \"1\"");
    }

    @Test
    void eventsWithoutAKeyAreAggregatesOfTheirOwn() {
        service.required(() -> {
            SHOP.publishEvent(new SaleStarted(name));
            SHOP.publishEvent(new SaleStarted(name));
            SHOP.publishEvent(new Internal(name));
        });

        assertThat(Db.JDBC
                        .sql("SELECT DISTINCT ON (aggregate_id) aggregate_type FROM outbox.events"
                                + " WHERE payload->>'shop' = ?")
                        .param(name)
                        .query(String.class)
                        .list())
                .containsExactly("sale-" + name, "sale-" + name);
    }

    @Test
    void anEventRollsBackWithItsPublisher() {
        transaction.executeWithoutResult(status -> {
            accounts.save(new Account(name).depositWithEvent());
            status.setRollbackOnly();
        });

        assertThat(Db.events(name, "1")).isEmpty();
    }

    @Test
    void aCaughtErrorOfTheDatabaseFailsThePublishersCommit() {
        assertThatThrownBy(() -> service.required(() -> {
                    insertNote();
                    Scripts.swallow(() -> SHOP.publishEvent(new Described(name, "x".repeat(3_000_000))));
                }))
                .isInstanceOf(UnexpectedRollbackException.class);

        assertThat(Db.notes(name)).isZero();
    }

    @Test
    void anEventWithoutATransactionThrows() {
        assertThatThrownBy(() -> SHOP.publishEvent(new Deposited(name, 1, "4111")))
                .isInstanceOf(RefusedException.class);
    }

    @Test
    void aChangeDoesNotCommitWithoutTheEventOfItsEntity() {
        accounts.save(new Account(name));
        assertThatThrownBy(() -> service.required(
                        () -> accounts.findById(name).orElseThrow().depositWithEvent()))
                .hasMessageContainingAll("Account", "Deposited", "save()");
        assertThat(balance()).isZero();

        service.required(
                () -> accounts.save(accounts.findById(name).orElseThrow().depositWithEvent()));
        assertThat(balance()).isOne();
        assertThat(Db.events(name, "payload->'balance'")).containsExactly("1");
    }

    @Test
    void aHandlerPublishesInItsOwnTransaction() {
        assertThat(outcomeOf(() -> accounts.save(new Account(name).depositWithEvent())))
                .isEqualTo("handled");
        assertThat(outcomeOf(() -> accounts.findById(name).orElseThrow().depositWithEvent()))
                .contains("save()");

        assertThat(balance()).isOne();
        assertThat(Db.events(name, "payload->'balance'")).containsExactly("1");
    }
}
