package pgoutbox.internal.core;

import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.UUID;

/** Derives ids as SQL does. */
public final class Ids {
    private Ids() {}

    /** Unlike {@link UUID#nameUUIDFromBytes}, it sets no version bits. */
    public static UUID md5(byte[] name) {
        try {
            ByteBuffer hash = ByteBuffer.wrap(MessageDigest.getInstance("MD5").digest(name));
            return new UUID(hash.getLong(), hash.getLong());
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("a derived id needs MD5", e);
        }
    }
}
