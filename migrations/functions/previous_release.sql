-- These functions and views exist only for the daemons of schema 361, which keep running during an upgrade.
-- After the next release, change that number, remove everything below, and drop those objects in a numbered file.
-- The column jetbox.listener.stream is no longer used either.

CREATE OR REPLACE FUNCTION jetbox.keyless_line(pattern text, id bigint, subject text, headers text) RETURNS text LANGUAGE sql STABLE AS $$
	SELECT jetbox.keyless_line(pattern, id, subject)
$$;
