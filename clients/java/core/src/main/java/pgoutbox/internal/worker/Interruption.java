package pgoutbox.internal.worker;

/** Why the worker ends an attempt whose handler has not returned. */
enum Interruption {
    TIMEOUT,

    /** The transaction is over, or its connection is silent. */
    LOST,

    /** The grace of a stop is over. */
    STOP,

    /** Another batch of the worker has deadlocked. */
    SIBLING,

    /** The handler has got no thread. */
    NO_THREAD;

    boolean costsAnAttempt() {
        return this == TIMEOUT || this == LOST;
    }
}
