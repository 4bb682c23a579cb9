package pgoutbox.springtests.shop;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import jakarta.persistence.Version;
import org.springframework.data.domain.AbstractAggregateRoot;

@Entity
@Table(name = "accounts")
public class Account extends AbstractAggregateRoot<Account> {
    @Id
    private String id;

    @Version
    private Long version;

    private long balance;

    protected Account() {}

    public Account(String id) {
        this.id = id;
    }

    public Account deposit() {
        balance++;
        return this;
    }

    public Account depositWithEvent() {
        return deposit().andEvent(new Deposited(id, balance, "4111"));
    }

    public long balance() {
        return balance;
    }

    public Long version() {
        return version;
    }
}
