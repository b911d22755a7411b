-- The application's own tables, and its role. jetbox.answer prevents a second payment or shipment, so no constraint is needed.
CREATE SCHEMA shop;
CREATE TABLE shop.orders (id bigserial PRIMARY KEY, customer text NOT NULL);
CREATE TABLE shop.payment (id bigserial PRIMARY KEY, order_id bigint NOT NULL);
CREATE TABLE shop.shipment (id bigserial PRIMARY KEY, order_id bigint NOT NULL);

CREATE ROLE shop LOGIN PASSWORD 'shop' IN ROLE jetbox_producer;
GRANT USAGE ON SCHEMA shop TO shop;
GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA shop TO shop;
GRANT USAGE ON ALL SEQUENCES IN SCHEMA shop TO shop;
