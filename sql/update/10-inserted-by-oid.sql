ALTER TABLE outbox.log ADD inserted_by_oid oid;
