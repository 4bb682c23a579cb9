-- It has a new result column.
DROP FUNCTION outbox.erase_stream;
