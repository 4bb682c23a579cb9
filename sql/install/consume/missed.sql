-- -------------------------------------------------------- missed messages

CREATE FUNCTION outbox.forget_missed_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = ANY (own);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_missed_for IS 'what outbox.forget_missed() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.forget_missed(stream text, durable text) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.forget_missed IS 'clears the record of the messages that a subscription has missed. Returns false if there was no record';

CREATE FUNCTION outbox.late_start_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'messages_in_doubt',
               format('queue %s/%s began after sequence %s, because another database, or this one before a restore, '
                      'has taken the earlier messages from its NATS consumer; noticed at %s',
                      s.stream, s.durable, l.last_sequence, l.first_at),
               format('If this database needs those events, have their publisher replay them into this stream (see '
                      '"A consumer needs old events again" in docs/replay.md). They then arrive after newer ones, '
                      'and overwrite them unless the handler checks versions. '
                      'A rewind keeps their order, but repeats all that the queue has handled. End this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) = (0, 0, 1);
END $$;
COMMENT ON FUNCTION outbox.late_start_findings IS 'queues whose first messages went elsewhere, for outbox.health()';

CREATE FUNCTION outbox.loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE WHEN l.missed > 0 THEN 'messages_missed' ELSE 'messages_in_doubt' END,
               format('subscription %s/%s %s between sequences %s and %s; first noticed at %s, last at %s', s.stream, s.durable,
                      CASE WHEN l.missed = 0 THEN 'may have missed messages' WHEN l.doubts = 0 THEN format('has missed %s messages', l.missed)
                          ELSE format('has missed at least %s messages', l.missed) END, l.first_sequence, l.last_sequence, l.first_at, l.last_at),
               CASE WHEN EXISTS (SELECT FROM outbox.stream_losses x WHERE x.stream = s.stream COLLATE "C")
                    THEN 'Resolve stream_lost_events first: repair the stream as in docs/recovery.md. ' ELSE '' END ||
               format('Unless a repair has sent all events again, backfill() a capture, or replay them into this '
                      'stream (see "A consumer needs old events again" in docs/replay.md). '
                      'Replayed events arrive after newer ones, and overwrite '
                      'them unless the handler already uses inbox_accept_version(). Replay nothing from before a '
                      'partial rewind: rebuild as in "From a replay" in docs/read-models.md instead. When the '
                      'events are handled, end this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) <> (0, 0, 1);
    RETURN QUERY SELECT * FROM outbox.late_start_findings();
END $$;
COMMENT ON FUNCTION outbox.loss_findings() IS 'messages that subscriptions have missed, for outbox.health()';
CALL outbox.declare_reason('messages_missed', 'critical', found_by => 'outbox.loss_findings',
    section => 'Messages missed', meaning => 'a stream removed messages before a subscription handled them',
    remedy => 'Send the messages again, unless a repair has done so, and then clear the record.');
CALL outbox.declare_reason('messages_in_doubt', 'warning', found_by => 'outbox.loss_findings',
    section => 'Messages missed', meaning => 'a subscription may have missed messages',
    remedy => 'Send the messages again, unless a repair has done so, and then clear the record.');

INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'forget_missed', NULL, '1.1.0');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'forget_missed', NULL, '1.2.0');
