CREATE FUNCTION peer.enqueue(aggregate text, payload text) RETURNS void LANGUAGE plpgsql AS $$BEGIN END$$;
