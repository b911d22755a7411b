-- Validates cron expressions. Package internal/job/cron has the same rules in Go.

-- cron_values returns the values that one field of an expression names, or NULL if the field is invalid.
CREATE OR REPLACE FUNCTION jetbox.cron_values(field text, lowest int, highest int, names text[]) RETURNS int[]
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
	size CONSTANT int := CASE highest WHEN 7 THEN 7 ELSE highest - lowest + 1 END; -- Sunday is both 0 and 7
	entry text;
	parts text[];
	first int;
	last int;
	step int;
	found int[] := '{}';
BEGIN
	FOREACH entry IN ARRAY string_to_array(field, ',') LOOP
		IF highest = 31 AND entry IN ('L', 'l') THEN
			entry := '28'; -- a day that every month has
		ELSIF highest = 7 THEN
			entry := regexp_replace(entry, '^([0-7]|[A-Za-z]{3})#[1-5Ll]$', chr(92) || '1');
		END IF;
		parts := regexp_match(entry, '^([*]|[0-9]{1,2}|[A-Za-z]{3})(-([0-9]{1,2}|[A-Za-z]{3}))?(/([0-9]{1,2}))?$');
		IF parts IS NULL OR parts[1] = '*' AND parts[2] IS NOT NULL THEN
			RETURN NULL;
		END IF;
		FOR i IN 1..3 BY 2 LOOP
			IF parts[i] ~ '[A-Za-z]' THEN
				parts[i] := array_position(names, lower(parts[i] COLLATE "C")) + lowest - 1;
				IF parts[i] IS NULL THEN
					RETURN NULL;
				END IF;
			END IF;
		END LOOP;
		step := coalesce(parts[5]::int, 1);
		first := CASE parts[1] WHEN '*' THEN lowest ELSE parts[1]::int END;
		last := CASE WHEN parts[3] IS NOT NULL THEN parts[3]::int WHEN parts[1] = '*' OR parts[4] IS NOT NULL THEN highest ELSE first END;
		IF least(first, last) < lowest OR greatest(first, last) > highest THEN
			RETURN NULL;
		END IF;
		IF first > last THEN -- the range wraps around, as in 22-2
			last := last + highest - lowest + 1;
		END IF;
		IF step NOT BETWEEN 1 AND size THEN
			RETURN NULL;
		END IF;
		found := found || ARRAY (SELECT lowest + (v - lowest) % (highest - lowest + 1) FROM generate_series(first, last, step) v);
	END LOOP;
	RETURN nullif(found, '{}');
END $$;

-- cron_field checks field i of the six fields of expr, where field 1 is the seconds. It returns the field without
-- any steps that select only one value.
CREATE OR REPLACE FUNCTION jetbox.cron_field(expr text, fields text[], i int) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
	f record;
	entry text;
	listed int[];
	entries text[];
	step CONSTANT int := substring(fields[i] FROM '/([0-9]{1,5})$');
	wrong text;
BEGIN
	SELECT * INTO f FROM (VALUES
		(1, 'second', 0, 59, 60, 1, 's', '{}'::text[], ''),
		(2, 'minute', 0, 59, 60, 1, 'm', '{}', ''),
		(3, 'hour', 0, 23, 24, 1, 'h', '{}', ''),
		(4, 'day of the month', 1, 31, 31, 24, 'h', '{}', ' or L'),
		(5, 'month', 1, 12, 12, 730, 'h', '{jan,feb,mar,apr,may,jun,jul,aug,sep,oct,nov,dec}', ' or jan to dec'),
		(6, 'day of the week', 0, 7, 7, 24, 'h', '{sun,mon,tue,wed,thu,fri,sat}', ' or sun to sat, optionally followed by #1 to #5 or #L')
	) AS v (n, name, lowest, highest, size, units, unit, names, more) WHERE v.n = i;
	IF strpos(fields[i], '?') > 0 THEN
		wrong := 'use ? only for the day of the month or of the week; six fields begin with the second, and do not end with the year';
	ELSIF step > f.size AND step * f.units <= 99999 THEN
		wrong := format('a step cannot be larger than %s: for a fixed interval, use @every %s%s', f.size, step * f.units, f.unit);
	ELSIF jetbox.cron_values(fields[i], f.lowest, f.highest, f.names) IS NULL THEN
		wrong := format('expected %s to %s%s, such as *, 5, 1-5, */2 or 1,3', f.lowest, f.highest, f.more);
	END IF;
	IF wrong IS NOT NULL THEN
		RAISE EXCEPTION 'cron "%": the % is "%": %', expr, f.name, fields[i], wrong USING ERRCODE = 'invalid_parameter_value';
	END IF;
	FOREACH entry IN ARRAY string_to_array(fields[i], ',') LOOP
		listed := jetbox.cron_values(entry, f.lowest, f.highest, f.names);
		entries := entries || CASE WHEN entry NOT LIKE '%/%' OR cardinality(listed) > 1 THEN entry
			WHEN i = 4 AND entry LIKE '*%' AND fields[6] <> '*' THEN entry -- the * means that the day of the week must match too
			ELSE listed[1]::text END;
	END LOOP;
	RETURN array_to_string(entries, ',');
END $$;

-- plain_cron raises an error that says what is wrong with an expression, or returns it in the form that the relays of earlier
-- releases can read too: with one space between the fields, * for ?, 5#L for 5L, and 0 for */60.
CREATE OR REPLACE FUNCTION jetbox.plain_cron(typed text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
	expr CONSTANT text := btrim(regexp_replace(translate(typed, chr(160), ' '), '[[:space:]]+', ' ', 'g')); -- chr(160) is a no-break space
	fields text[] := string_to_array(expr, ' ');
	has_seconds CONSTANT boolean := cardinality(fields) = 6;
	plain text[];
	wrong text;
BEGIN
	IF expr LIKE '@%' THEN
		IF lower(expr COLLATE "C") ~ '^@(yearly|annually|monthly|weekly|daily|midnight|hourly|every (?=.*[1-9])([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?)$' THEN
			RETURN lower(expr COLLATE "C");
		END IF;
		wrong := 'expected @yearly, @monthly, @weekly, @daily, @hourly, or @every with a duration such as 10s or 1h30m';
	ELSIF coalesce(cardinality(fields), 0) NOT IN (5, 6) THEN
		wrong := 'expected 5 fields: minute, hour, day of the month, month, day of the week; or 6 that begin with the second';
	ELSE
		fields := CASE WHEN has_seconds THEN fields ELSE '0'::text || fields END;
		fields[4] := translate(fields[4], '?', '*');
		fields[6] := regexp_replace(translate(fields[6], '?', '*'), '([0-7]|[A-Za-z]{3})[Ll](?=,|$)', chr(92) || '1#L', 'g');
		plain := ARRAY (SELECT jetbox.cron_field(expr, fields, i) FROM generate_series(1, 6) i);
		IF (fields[4] LIKE '*%' OR fields[6] LIKE '*%') AND NOT EXISTS (
			SELECT FROM unnest(jetbox.cron_values(fields[4], 1, 31, '{}')) day,
				unnest(jetbox.cron_values(fields[5], 1, 12, '{jan,feb,mar,apr,may,jun,jul,aug,sep,oct,nov,dec}')) month
			WHERE day <= ('{31,29,31,30,31,30,31,31,30,31,30,31}'::int[])[month]) THEN
			wrong := format('day %s does not occur in month %s', fields[4], fields[5]);
		ELSIF fields[4] LIKE '*_%' AND fields[6] LIKE '%#%' THEN -- both would have to match, which may never happen
			wrong := format('the day of the month is "%s": use * together with # in the day of the week', fields[4]);
		END IF;
	END IF;
	IF wrong IS NOT NULL THEN
		RAISE EXCEPTION 'cron "%": %', expr, wrong USING ERRCODE = 'invalid_parameter_value';
	END IF;
	RETURN array_to_string(CASE WHEN has_seconds THEN plain ELSE plain[2:] END, ' ');
END $$;
