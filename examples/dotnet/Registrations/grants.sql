-- Run this before the migrations, as the role that has installed outbox. The owner is a producer for its capture.
SELECT outbox.grant_producer('registrations'), outbox.grant_producer('owner');
ALTER DEFAULT PRIVILEGES FOR ROLE owner IN SCHEMA public GRANT SELECT, INSERT, UPDATE ON TABLES TO registrations;
