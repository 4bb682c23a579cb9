package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.math.BigDecimal;

@Entity
@Table(name = "orders")
class Order {
    @Id
    int id;

    BigDecimal total;

    Order() {}

    Order(int id, BigDecimal total) {
        this.id = id;
        this.total = total;
    }
}
