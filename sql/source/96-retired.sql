-- ------------------------------------------------------- retired objects
-- Calls of the installed kit go on during an update. If they used an object that the update drops, they would wait for
-- it and then fail. So an object goes only in a run that finds a kit which does not use it.

DROP FUNCTION IF EXISTS outbox.source_warn_of_unmoved;

DO $$
BEGIN
    IF (SELECT v.kit !~ '^1[.]' FROM outbox.source_version v) THEN
        DROP FUNCTION IF EXISTS outbox.filler_notifies;
        DROP TABLE IF EXISTS outbox.source_older_sidecar, outbox.source_notifying_sidecar;
    END IF;
END $$;
