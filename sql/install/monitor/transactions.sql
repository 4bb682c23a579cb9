-- ------------------------------------------------------ long transactions

-- Transactions that are open for long, prepared ones included.
CREATE FUNCTION outbox.transaction_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    moment timestamptz := clock_timestamp();
    lag interval := outbox.lag_limit();
BEGIN
    -- pg_locks stops the lock manager for a moment: only when there is something to see.
    IF NOT EXISTS (SELECT FROM pg_stat_get_activity(NULL) a WHERE a.xact_start < moment - lag)
        AND NOT EXISTS (SELECT FROM pg_prepared_xact() p WHERE p.prepared < moment - lag) THEN
        RETURN;
    END IF;
    RETURN QUERY
        WITH writer AS (
            SELECT l.pid, l.virtualtransaction FROM pg_locks l
            JOIN pg_class c ON c.oid = l.relation AND c.relnamespace = 'outbox'::regnamespace AND c.relname ~ '^log_[0-7]$'
            WHERE l.locktype = 'relation' AND l.granted AND l.mode = 'RowExclusiveLock' AND l.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
        ), open AS (
            SELECT format('the transaction of process %s (%s, %s)', a.pid, a.usename, a.application_name) AS who, a.xact_start AS since, coalesce(a.backend_xmin, a.backend_xid) IS NOT NULL AS holds,
                   format('End the transaction in its session, or as a superuser run SELECT pg_terminate_backend(%s);',
                          a.pid) AS remedy,
                   EXISTS (SELECT FROM writer w WHERE w.pid = a.pid) AS writes
            FROM pg_stat_activity a
            WHERE a.datname = current_database() AND a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND a.xact_start < moment - lag
              -- This one has committed here. Ending it would publish events that no standby has.
              AND a.wait_event IS DISTINCT FROM 'SyncRep'
            UNION ALL
            SELECT format('the prepared transaction "%s" of %s', p.gid, p.owner), p.prepared, true,
                   format('As %s, run COMMIT PREPARED %L; or ROLLBACK PREPARED %2$L;',
                          coalesce('role ' || quote_ident(p.owner), 'a superuser'), p.gid),
                   EXISTS (SELECT FROM writer w JOIN pg_locks x ON x.virtualtransaction = w.virtualtransaction AND x.pid IS NULL AND x.locktype = 'transactionid'
                           WHERE w.pid IS NULL AND x.transactionid = p.transaction)
            FROM pg_prepared_xacts p WHERE p.database = current_database() AND p.prepared < moment - lag
        )
        SELECT 'transaction_open', format('%s has uncommitted events, and has been in progress since %s', o.who, o.since),
               'Other transactions that enqueue for the same aggregates have to wait. ' || o.remedy
               || ' -- Unless it commits, its changes and its events are lost.'
        FROM open o WHERE o.writes
        UNION ALL
        SELECT 'snapshot_held',
               format('%s holds a snapshot or a transaction id, and has been in progress since %s', o.who, o.since),
               o.remedy || ' -- Unless it commits, its changes are lost.'
        FROM open o WHERE o.holds AND o.since < moment - 12 * lag;
END $$;
COMMENT ON FUNCTION outbox.transaction_findings() IS 'transactions that are open for longer than outbox.lag_limit(), for outbox.health()';
CALL outbox.declare_reason('transaction_open', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction',
    meaning => 'a transaction with events has been open for longer than outbox.lag_warning',
    remedy => 'End that transaction. Others that enqueue for the same aggregates wait for it.');
CALL outbox.declare_reason('snapshot_held', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction', meaning => 'a snapshot is older than 12 times outbox.lag_warning',
    remedy => 'End the transaction that holds the snapshot.');
