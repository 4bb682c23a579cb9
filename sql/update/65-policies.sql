ALTER TABLE outbox.subscription
    ADD poison_policy text NOT NULL DEFAULT 'skip' CHECK (poison_policy IN ('skip', 'park', 'block')),
    ADD inbox text COLLATE "C" CHECK (pg_catalog.octet_length(inbox) BETWEEN 1 AND 255),
    ADD skip_markers boolean NOT NULL DEFAULT false;
ALTER TABLE outbox.parked_message
    ADD order_key bigint,
    ADD waits boolean NOT NULL DEFAULT false,
    ADD holds boolean NOT NULL DEFAULT false,
    ADD due_at timestamptz,
    ADD unfinished integer NOT NULL DEFAULT 0,
    ADD taken_at timestamptz NOT NULL DEFAULT pg_catalog.now();
