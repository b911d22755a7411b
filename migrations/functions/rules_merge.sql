-- No process runs under a weaker rule than it declares. All processes share one row of jetbox.subject for each pattern, so while they disagree, that
-- row has the strictest of their settings.
--
-- Rules are merged when a configuration is written, and when a set of rules enters or leaves jetbox.declared_rules. They are not merged
-- continuously, because that would undo an operator's change in SQL.

-- running_rules lists the sets of rules that a running process declares.
CREATE OR REPLACE VIEW jetbox.running_rules AS
SELECT d.lock, d.rules FROM jetbox.declared_rules d WHERE d.until > now() OR d.lock::oid IN (
	SELECT l.objid FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database db ON db.oid = l.database
	WHERE l.locktype = 'advisory' AND l.classid = hashtext('jetbox.rules')::oid AND l.objsubid = 2 AND db.datname = current_database());

-- declared_rule returns the rule in a set that applies to the subjects of a pattern, or NULL. If may_be_wider is true, that can be a rule with a
-- wider pattern, except for a limit for all jobs, which narrower rules are meant to replace.
CREATE OR REPLACE FUNCTION jetbox.declared_rule(rules jsonb, pattern text, may_be_wider boolean) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	SELECT coalesce(rules -> pattern, (SELECT r.value FROM jsonb_each(rules) r WHERE may_be_wider AND CASE WHEN r.key ~ '[*>]'
		THEN jetbox.matches(replace(pattern, '>', '>.>'), ARRAY[r.key]) AND (r.value @> '{"ordered": true}' OR NOT jetbox.is_for_all_jobs(r.key)) END
		ORDER BY length(r.key) DESC LIMIT 1))
$$;

-- rule_difference lists the settings on which running processes disagree, with their values. The pattern itself is the setting "subject".
CREATE OR REPLACE VIEW jetbox.rule_difference AS
WITH running AS MATERIALIZED (SELECT d.rules FROM jetbox.running_rules d WHERE (SELECT count(*) FROM jetbox.declared_rules) > 1), rule AS (
	SELECT DISTINCT p.pattern, r.value
	FROM (SELECT r.key AS pattern, bool_or(r.value @> '{"override": true}') AS override FROM running d, jsonb_each(d.rules) r GROUP BY 1) p,
		running d, jetbox.declared_rule(d.rules, p.pattern, NOT p.override) AS r (value)
	WHERE r.value IS NOT NULL)
SELECT r.pattern, s.setting, array_agg(DISTINCT coalesce(r.value ->> s.setting, 'not set')) AS choices
FROM rule r JOIN (SELECT DISTINCT pattern, jsonb_object_keys(value) AS setting FROM rule) s USING (pattern)
GROUP BY 1, 2 HAVING count(DISTINCT coalesce(r.value ->> s.setting, '')) > 1;

-- merged_settings returns the settings of a rule that strictest_rule can change.
CREATE OR REPLACE FUNCTION jetbox.merged_settings(s jetbox.subject) RETURNS jsonb LANGUAGE sql STABLE AS $$
	SELECT jsonb_build_object('ordered', s.ordered, 'skip_dead', s.skip_dead, 'at_once', s.at_once, 'at_once_per_key', s.at_once_per_key,
		'per_second', s.per_second, 'per_second_per_key', s.per_second_per_key, 'burst', s.burst)
$$;

-- strictest_rule merges a rule's own settings with the declared rules for its pattern. If that changes them, the result has them in "unmerged".
-- A configured rule is also merged with the wider rule of a process that lacks it, unless it has "override". A rate limit without a burst has a burst of 1.
CREATE OR REPLACE FUNCTION jetbox.strictest_rule(own jetbox.subject) RETURNS jetbox.subject
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	merged jetbox.subject := own;
BEGIN
	own := jsonb_populate_record(own, coalesce(own.unmerged, '{}'));
	SELECT bool_or(r.ordered), bool_and(r.skip_dead), min(r.at_once), min(r.at_once_per_key), min(r.per_second), min(r.per_second_per_key),
		CASE WHEN NOT bool_or(r.burst IS NULL AND num_nonnulls(r.per_second, r.per_second_per_key) > 0) THEN min(r.burst) END
	INTO merged.ordered, merged.skip_dead, merged.at_once, merged.at_once_per_key, merged.per_second, merged.per_second_per_key, merged.burst
	FROM (SELECT jetbox.merged_settings(own)
		UNION ALL SELECT jetbox.declared_rule(d.rules, own.pattern, own.from_file IS NOT FALSE AND own.override IS NOT TRUE) FROM jetbox.declared_rules d) AS declared (rule),
		jsonb_populate_record(NULL::jetbox.subject, declared.rule) r WHERE declared.rule IS NOT NULL;
	merged.unmerged := nullif(jetbox.merged_settings(own), jetbox.merged_settings(merged));
	RETURN merged;
END $$;

-- hold_rules shows that this session's process declares these rules, until the session ends.
CREATE OR REPLACE FUNCTION jetbox.hold_rules(rules jsonb) RETURNS void LANGUAGE sql AS $$
	SELECT FROM pg_try_advisory_lock_shared(hashtext('jetbox.rules'), hashtext(rules::text))
$$;

-- merge_rules records the rules of the calling process, forgets those of stopped processes, and updates the stored rules. The caller holds the
-- lock under which configurations are written. It has called hold_rules, or else repeats this call before "valid_for" has passed.
CREATE OR REPLACE FUNCTION jetbox.merge_rules(rules jsonb, valid_for interval) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	new_patterns CONSTANT text[] := ARRAY (SELECT r.key FROM jsonb_each(rules) r
		WHERE NOT EXISTS (SELECT FROM jetbox.declared_rules d WHERE d.rules -> r.key = r.value));
	merged jetbox.subject;
BEGIN
	-- If an operator has changed a merged rule, its current settings become its own.
	UPDATE jetbox.subject s SET unmerged = NULL WHERE s.unmerged IS NOT NULL AND jetbox.merged_settings(s) <> jetbox.merged_settings(jetbox.strictest_rule(s));
	INSERT INTO jetbox.declared_rules AS d SELECT hashtext(rules::text), rules, now() + valid_for WHERE rules <> '{}'
	ON CONFLICT (lock) DO UPDATE SET until = excluded.until WHERE excluded.until IS NOT NULL;
	DELETE FROM jetbox.declared_rules d WHERE d.lock NOT IN (SELECT r.lock FROM jetbox.running_rules r);
	FOR merged IN SELECT m.* FROM jetbox.subject s, jetbox.strictest_rule(s) m
		WHERE (s.unmerged IS NOT NULL OR jetbox.matches(replace(s.pattern, '>', '>.>'), new_patterns)) AND jetbox.merged_settings(s) <> jetbox.merged_settings(m)
	LOOP
		UPDATE jetbox.subject s SET ordered = merged.ordered, skip_dead = merged.skip_dead, at_once = merged.at_once, at_once_per_key = merged.at_once_per_key,
			per_second = merged.per_second, per_second_per_key = merged.per_second_per_key, burst = merged.burst, unmerged = merged.unmerged
		WHERE s.pattern = merged.pattern;
	END LOOP;
END $$;

-- has_stopped_rules reports whether merge_rules has a stopped process's rules to forget.
CREATE OR REPLACE FUNCTION jetbox.has_stopped_rules() RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	SELECT EXISTS (SELECT FROM jetbox.declared_rules d WHERE d.lock NOT IN (SELECT r.lock FROM jetbox.running_rules r))
$$;
