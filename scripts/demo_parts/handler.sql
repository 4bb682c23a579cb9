-- A handler of scripts/demo: one round of the loop in docs/consuming.md. Its psql repeats this file without end,
-- and has the queue's name in the variable "queue".

-- 1. Receive, and commit. Without a message, the outer join gives nulls, for which \gset unsets its variables.
SELECT event_id, attempt, event_type, aggregate_id, payload
FROM (SELECT) AS always LEFT JOIN outbox.receive(:'queue') ON true \gset

\if :{?event_id}
    -- 2. Take the message and do the work, in one transaction. With \; an error skips the remaining statements.
    BEGIN \;
    SET LOCAL statement_timeout = '1min' \;
    DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit') \;
    SELECT outbox.take(:'queue', :'event_id') \;
    INSERT INTO invoices (order_id, total)
    SELECT :'aggregate_id', (:'payload'::jsonb ->> 'total')::numeric WHERE :'event_type' = 'placed' \;
    INSERT INTO journal (event_id, order_id, attempt, handler)
    VALUES (:'event_id', :'aggregate_id', :attempt, current_setting('application_name')) \;
    CLOSE outbox_seal;

    \if :ERROR
    \else
        COMMIT;
    \endif

    -- 3. Only if step 2 has failed: roll back, and record the error.
    \if :ERROR
        ROLLBACK;
        SELECT outbox.give_back(:'queue', :'event_id', :attempt, :'LAST_ERROR_MESSAGE');
    \endif
\else
    SELECT pg_sleep(0.05);
\endif
