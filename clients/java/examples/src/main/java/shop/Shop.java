package shop;

import java.math.BigDecimal;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;

/** With an id and a total, it places that order and ends. Without arguments, it makes invoices until it is stopped. */
@SpringBootApplication
public class Shop {
    public static void main(String[] arguments) {
        if (arguments.length == 0) {
            SpringApplication.run(Shop.class);
            return;
        }
        try (var shop = new SpringApplicationBuilder(Shop.class).run("--outbox.workers.enabled=false")) {
            Checkout checkout = shop.getBean(Checkout.class);
            System.out.println(checkout.place(Integer.parseInt(arguments[0]), new BigDecimal(arguments[1])));
        }
    }
}
