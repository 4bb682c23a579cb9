/** Enqueues events and handles queues with plain JDBC. Begin with {@link pgoutbox.Outbox}. */
module pgoutbox {
    requires transitive java.sql;
    requires transitive org.jspecify;
    requires org.postgresql.jdbc;
    requires org.slf4j;
    requires static com.fasterxml.jackson.databind;
    requires static com.zaxxer.hikari;
    requires static io.opentelemetry.api;
    requires static io.opentelemetry.context;
    requires static tools.jackson.databind;

    exports pgoutbox;
    exports pgoutbox.jackson2;
    exports pgoutbox.jackson3;
    exports pgoutbox.otel;
    exports pgoutbox.spi;
    exports pgoutbox.testing;
}
