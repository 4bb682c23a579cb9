package shop;

import java.lang.reflect.Type;
import java.util.concurrent.CountDownLatch;
import org.postgresql.ds.PGSimpleDataSource;
import pgoutbox.Outbox;
import pgoutbox.QueueWorker;
import pgoutbox.spi.JsonCodec;

/** Handles one message of the queue "billing", and then ends without System.exit(). */
public final class Main {
    public static void main(String[] arguments) throws Exception {
        PGSimpleDataSource database = new PGSimpleDataSource();
        database.setUrl(arguments[0]);
        Outbox outbox = Outbox.create(new Numbers());
        CountDownLatch handled = new CountDownLatch(1);
        QueueWorker billing = outbox.worker("billing", database)
                .on("placed", Long.class, (connection, event) -> {
                    outbox.enqueue(connection, "invoice", event.aggregateId(), "issued", event.payload() + 1);
                    handled.countDown();
                })
                .build();
        try (billing) {
            billing.start();
            handled.await();
        }
    }

    private static final class Numbers implements JsonCodec {
        @Override
        public String write(Object payload) {
            return payload.toString();
        }

        @Override
        public Object read(String json, Type type) {
            return Long.valueOf(json);
        }
    }
}
