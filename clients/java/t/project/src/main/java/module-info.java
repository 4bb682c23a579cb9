module shop {
    requires java.naming;
    requires org.postgresql.jdbc;
    requires pgoutbox;
}
