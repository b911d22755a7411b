-- The table has no unique constraint, so that duplicates would be visible.
CREATE TABLE shipments (order_id bigint NOT NULL);

CREATE FUNCTION ship(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	INSERT INTO shipments VALUES ((m.payload ->> 'id')::bigint)
$$;
