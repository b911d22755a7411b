CREATE TABLE invoices (order_id bigint PRIMARY KEY, total int NOT NULL, state text NOT NULL);

-- The first attempt at every tenth order fails. The later events of that order wait for it, so the UPDATE always finds its row.
CREATE FUNCTION book(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	id CONSTANT bigint := m.payload ->> 'id';
BEGIN
	IF m.subject <> 'orders.placed' THEN
		UPDATE invoices SET state = m.payload ->> 'state' WHERE order_id = id;
	ELSIF id % 10 = 0 AND m.attempt = 1 THEN
		RAISE 'order % cannot be booked yet', id;
	ELSE
		INSERT INTO invoices VALUES (id, (m.payload ->> 'total')::int, 'open');
	END IF;
END $$;
