package pgoutbox.contract;

/** The program's argument. */
record Settings(
        String host,
        int port,
        String database,
        String user,
        String password,
        boolean pooler,
        int poolSize,
        String queue,
        int concurrency,
        String secondQueue,
        long timeoutMs,
        long pollMs,
        Object listen,
        int batchSize,
        boolean lenient,
        boolean traceDriver,
        boolean hooks,
        boolean parcels,
        boolean rival,
        boolean probes,
        boolean listEvents,
        String gates) {

    String url(int chosenPort) {
        return "jdbc:postgresql://%s:%d/%s?user=%s&password=%s%s"
                .formatted(host, chosenPort, database, user, password, pooler ? "&prepareThreshold=0" : "");
    }
}
