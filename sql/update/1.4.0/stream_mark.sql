-- The relay's next look at each stream fills this column.
ALTER TABLE outbox.stream_mark ADD COLUMN had_consumers boolean;
