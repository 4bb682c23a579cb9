package pgoutbox.springtests.shop;

import org.hibernate.context.spi.CurrentTenantIdentifierResolver;

public class Tenants implements CurrentTenantIdentifierResolver<String> {
    public static final ThreadLocal<String> CURRENT = ThreadLocal.withInitial(() -> "nobody");

    @Override
    public String resolveCurrentTenantIdentifier() {
        return CURRENT.get();
    }

    @Override
    public boolean validateExistingCurrentSessions() {
        return false;
    }
}
