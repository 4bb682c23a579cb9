package pgoutbox.internal.core;

/** The release of outbox that this library belongs to. */
public final class Version {
    public static final String NUMBER = "2.1.0";

    private Version() {}
}
