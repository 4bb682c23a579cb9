package pgoutbox.internal.core;

/** The release of outbox that this library belongs to. A worker needs a database of that release. */
public final class Version {
    public static final String NUMBER = "2.1.0";

    private Version() {}
}
