-- Procedures and blocks that end transactions. calls.pgbench calls them with bound parameters.
CREATE TABLE kept (n int, how text);

CREATE PROCEDURE rolls_back(n int) LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO kept VALUES (n, 'undone');
    ROLLBACK;
    INSERT INTO kept VALUES (n, 'after a rollback');
END $$;

CREATE PROCEDURE commits(n int) LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO kept VALUES (n, 'before a commit');
    COMMIT;
    INSERT INTO kept VALUES (n, 'undone');
    ROLLBACK AND CHAIN;
END $$;

-- The rollback releases the plan of the CALL, and the later work reuses its memory.
CREATE PROCEDURE nested(n int, INOUT result text) LANGUAGE plpgsql AS $$
BEGIN
    FOR i IN 1 .. 3 LOOP
        CALL rolls_back(n);
        COMMIT;
        CALL commits(n);
    END LOOP;
    DISCARD PLANS;
    result := repeat('x', 100000);
END $$;
