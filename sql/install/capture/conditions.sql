-- ------------------------------------ conditions run as the table's owner

CREATE FUNCTION outbox.is_unconfined(condition pg_node_tree)
RETURNS boolean LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'outbox_is_unconfined';
COMMENT ON FUNCTION outbox.is_unconfined(pg_node_tree) IS
'whether a trigger''s condition may run code of users as the writer';
CREATE FUNCTION outbox.confine_condition(target regclass, name name)
RETURNS void LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_confine_condition';
COMMENT ON FUNCTION outbox.confine_condition(regclass, name) IS
'makes the condition of one trigger run as its table''s owner';

CREATE FUNCTION outbox.unconfined_conditions()
RETURNS oid[] LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT t.oid FROM pg_trigger t
                 WHERE CASE WHEN t.tgfoid = 'outbox.capture_row'::regproc THEN outbox.is_unconfined(t.tgqual) END);
END $$;
COMMENT ON FUNCTION outbox.unconfined_conditions() IS 'part of outbox.lint(): the triggers of captures whose condition runs with the rights of the writer';
CREATE FUNCTION outbox.confine_conditions()
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    triggers pg_trigger[] := ARRAY(
        SELECT t FROM pg_trigger t JOIN unnest(outbox.unconfined_conditions()) u ON u = t.oid);
BEGIN
    PERFORM outbox.lock_table(t.tgrelid, 'SHARE ROW EXCLUSIVE') FROM unnest(triggers) t WHERE t.tgparentid = 0;
    PERFORM outbox.confine_condition(t.tgrelid, t.tgname) FROM unnest(triggers) t WHERE t.tgparentid = 0;
    PERFORM outbox.rule_enable(t.oid, t.tgenabled) FROM unnest(triggers) t;
    RETURN cardinality(triggers);
END $$;
COMMENT ON FUNCTION outbox.confine_conditions() IS
'makes the conditions of all captures run as their table''s owner, if outbox.lint() reports one that does not; returns the number of triggers changed';
