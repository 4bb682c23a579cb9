-- Conditions of 1.0.0 run as the table's owner from now on. Earlier updates skip this step under a later library.
-- Under an older library, outbox.lint() reports them instead.
DO $$
BEGIN
    IF outbox.library_fits() THEN
        PERFORM outbox.confine_conditions();
    END IF;
END $$;
