package shop;

import java.math.BigDecimal;
import org.springframework.stereotype.Service;
import pgoutbox.Event;
import pgoutbox.OutgoingEvent;
import pgoutbox.spring.OutboxHandler;
import pgoutbox.spring.OutboxTemplate;

@Service
class Billing {
    record Issued(BigDecimal total) {}

    private final Invoices invoices;
    private final OutboxTemplate outbox;

    Billing(Invoices invoices, OutboxTemplate outbox) {
        this.invoices = invoices;
        this.outbox = outbox;
    }

    @OutboxHandler(queue = "invoicing", type = "placed")
    void bill(Event<Placed> event) {
        Placed order = event.payload();
        invoices.save(new Invoice(order.id(), order.total()));

        // With a derived id, not even a restore repeats this event.
        outbox.enqueue(OutgoingEvent.of("invoice", order.id(), "issued", new Issued(order.total()))
                .withId(event.deriveId("invoicing issued"))
                .acceptingDuplicate());
    }
}
