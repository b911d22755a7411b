-- Functions for databases whose encoding is not UTF8. jetbox processes always read text as UTF-8.

-- utf8_length returns the size of value in UTF-8. It raises an error if value cannot be converted.
CREATE OR REPLACE FUNCTION jetbox.utf8_length(value text) RETURNS int LANGUAGE sql STABLE PARALLEL SAFE AS $$
	SELECT CASE getdatabaseencoding() WHEN 'UTF8' THEN octet_length(value) ELSE octet_length(convert_to(value, 'UTF8')) END
$$;

-- shorten is like left(), but never splits a character. In the SQL_ASCII encoding, left() counts bytes.
CREATE OR REPLACE FUNCTION jetbox.shorten(value text, most int) RETURNS text LANGUAGE sql STABLE PARALLEL SAFE AS $$
	SELECT CASE WHEN getdatabaseencoding() = 'SQL_ASCII' AND length(value) > most
		THEN regexp_replace(left(value, most), E'[\\xc0-\\xff][\\x80-\\xbf]*$', '') ELSE left(value, most) END
$$;

GRANT EXECUTE ON FUNCTION jetbox.utf8_length(text), jetbox.shorten(text, int)
	TO jetbox_producer, jetbox_relay, jetbox_worker, jetbox_consumer, jetbox_api, jetbox_operator;
