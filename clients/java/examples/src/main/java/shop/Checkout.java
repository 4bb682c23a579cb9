package shop;

import java.math.BigDecimal;
import java.util.UUID;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import pgoutbox.OutgoingEvent;
import pgoutbox.spring.OutboxTemplate;

@Service
class Checkout {
    private final Orders orders;
    private final OutboxTemplate outbox;

    Checkout(Orders orders, OutboxTemplate outbox) {
        this.orders = orders;
        this.outbox = outbox;
    }

    /** Commits the order together with its event, and returns the event's id. */
    @Transactional
    UUID place(int id, BigDecimal total) {
        orders.save(new Order(id, total));
        return outbox.enqueue(
                OutgoingEvent.of("order", id, "placed", new Placed(id, total)).withHeader("ce-producer", "spring"));
    }
}
