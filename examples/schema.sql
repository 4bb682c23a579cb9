-- What the examples work with: a table of the producers, and two of the consumers.
CREATE TABLE orders (
    id    integer PRIMARY KEY,
    total numeric NOT NULL CHECK (total > 0)
);

-- Counting twice would show.
CREATE TABLE revenue (
    consumer text    PRIMARY KEY,
    orders   bigint  NOT NULL DEFAULT 0,
    total    numeric NOT NULL DEFAULT 0
);

-- The consumers in Node and Go call this for all events of a batch in one statement.
CREATE FUNCTION add_revenue(consumer_name text, amount numeric) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO revenue AS r (consumer, orders, total) VALUES (consumer_name, 1, amount)
    ON CONFLICT (consumer) DO UPDATE SET orders = r.orders + 1, total = r.total + excluded.total;
END $$;
