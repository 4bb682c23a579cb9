-- Run this after the migrations, as the role that has installed outbox.
SELECT outbox.grant_consumer('billing');
GRANT SELECT, INSERT ON invoices TO billing;
