CREATE SCHEMA shop;
CREATE TABLE shop.product (name text PRIMARY KEY, price int NOT NULL, stock int NOT NULL CHECK (stock >= 0));
CREATE TABLE shop.orders (
	id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
	product text   NOT NULL REFERENCES shop.product,
	state   text   NOT NULL DEFAULT 'placed'
);
INSERT INTO shop.product VALUES ('tea', 5, 1000), ('teapot', 40, 0), ('gold', 1000000, 1);

-- The order and its first message are committed in one transaction.
CREATE FUNCTION shop.place_order(wanted text) RETURNS bigint LANGUAGE sql AS $$
	WITH placed AS (
		INSERT INTO shop.orders (product) VALUES (wanted) RETURNING id
	), sent AS (
		INSERT INTO jetbox.outbox (subject, payload)
		SELECT 'jobs.pay', json_build_object('order', placed.id, 'price', price) FROM placed, shop.product WHERE name = wanted
	)
	SELECT id FROM placed
$$;

-- The payload of jobs.ship is the payment provider's answer. If the product is sold out, the CHECK on shop.product
-- fails the handler. The message then becomes a dead letter, which enqueues jobs.refund.
CREATE FUNCTION shop.ship(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	UPDATE shop.product SET stock = stock - 1
	WHERE name = (SELECT product FROM shop.orders WHERE id = (m.payload->>'order')::bigint);
	UPDATE shop.orders SET state = 'shipped' WHERE id = (m.payload->>'order')::bigint
$$;

-- jobs.refund is sent when jobs.ship becomes a dead letter. The original payload is in its "payload" field.
CREATE FUNCTION shop.refund(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	UPDATE shop.orders SET state = 'refunded' WHERE id = (m.payload->'payload'->>'order')::bigint
$$;

-- The payload of jobs.decline is the provider's answer for a declined payment.
CREATE FUNCTION shop.decline(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	UPDATE shop.orders SET state = 'declined' WHERE id = (m.payload->>'order')::bigint
$$;

CREATE TABLE shop.customer (id int PRIMARY KEY);
CREATE TABLE shop.invoice (customer int NOT NULL REFERENCES shop.customer, month text NOT NULL);
CREATE TABLE shop.report (month text NOT NULL, invoices int NOT NULL);
INSERT INTO shop.customer SELECT generate_series(1, 1000);

-- The invoice jobs and the report job, which runs after they have ended, are enqueued in one transaction.
CREATE FUNCTION shop.bill(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	WITH invoices AS (
		INSERT INTO jetbox.outbox (subject, payload)
		SELECT 'jobs.invoice', json_build_object('customer', id, 'month', to_char(now(), 'YYYY-MM')) FROM shop.customer
		RETURNING message_id
	)
	SELECT jetbox.after(array_agg(message_id), 'jobs.report', json_build_object('month', to_char(now(), 'YYYY-MM'))) FROM invoices
$$;
CREATE FUNCTION shop.write_invoice(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	INSERT INTO shop.invoice VALUES ((m.payload->>'customer')::int, m.payload->>'month')
$$;
CREATE FUNCTION shop.write_report(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	INSERT INTO shop.report VALUES (m.payload->>'month', (m.payload->'batch'->>'done')::int)
$$;
