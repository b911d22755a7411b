CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, total int NOT NULL, state text NOT NULL DEFAULT 'placed');

-- Every change to an order sends an event in the same transaction. The key keeps the events of one order in sequence.
CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
	PERFORM jetbox.enqueue('orders.' || NEW.state, to_json(NEW), key => NEW.id);
	RETURN NULL;
END $$;

CREATE TRIGGER announce AFTER INSERT OR UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION announce();
