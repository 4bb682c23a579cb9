package pgoutbox.springtests.shop;

import org.springframework.modulith.events.Externalized;

@Externalized("account::#{account()}")
public record Deposited(String account, long balance, String cardNumber) {
    /** What the mapping leaves of the event. */
    public record Public(String account, long balance) {}
}
