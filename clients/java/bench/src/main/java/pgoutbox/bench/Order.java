package pgoutbox.bench;

import com.fasterxml.jackson.annotation.JsonProperty;
import java.math.BigDecimal;
import java.util.List;
import java.util.Map;

/** The payload of bench/lib.sh. Its total is the event's number. */
record Order(
        @JsonProperty("order_id") String orderId,
        @JsonProperty("customer_id") int customerId,
        String currency,
        List<Line> lines,
        int total,
        Map<String, String> payment) {

    record Line(String sku, int quantity, BigDecimal price) {}

    Order withTotal(int number) {
        return new Order(orderId, customerId, currency, lines, number, payment);
    }
}
