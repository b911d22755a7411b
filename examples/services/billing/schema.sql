CREATE TABLE invoices (order_id bigint PRIMARY KEY, total int NOT NULL, state text NOT NULL);

-- For every tenth order, the first attempt fails. The order's later events wait for the retry, so the UPDATE always finds the invoice.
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
