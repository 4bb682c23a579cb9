-- Whether ClickHouse has refused to look up the rows of a range.
ALTER TABLE outbox.archives ADD COLUMN lookup_denied boolean NOT NULL DEFAULT false;
