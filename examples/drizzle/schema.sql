-- A transactional job commits once, so no constraint is needed to prevent a second payment or shipment.
CREATE TABLE orders (id serial PRIMARY KEY, customer text NOT NULL);
CREATE TABLE payment (order_id int NOT NULL);
CREATE TABLE shipment (order_id int NOT NULL);
