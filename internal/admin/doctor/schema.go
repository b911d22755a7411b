package doctor

var schemaLooks = []look{
	{"the outbox's sequence", `
SELECT 'error', 'sequence_cache', format('jetbox.outbox_id_seq was altered (cache %s): messages of one key can be published out of order', seqcache),
	'ALTER SEQUENCE jetbox.outbox_id_seq INCREMENT 1 CACHE 1 NO CYCLE'
FROM pg_sequence WHERE seqrelid = 'jetbox.outbox_id_seq'::regclass AND (seqcache <> 1 OR seqincrement <> 1 OR seqcycle)`},

	{"the outbox's trigger", `
SELECT 'error', 'trigger', 'trigger check_message of jetbox.outbox is off or gone',
	'ALTER TABLE jetbox.outbox ENABLE TRIGGER check_message; if it is gone, create it as migrations/functions/wiring.sql does'
WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'jetbox.outbox'::regclass AND tgname = 'check_message' AND tgenabled <> 'D')`},

	{"the outbox's indexes", `
SELECT 'error', 'index', format('an index is missing: jetbox.outbox_%s (%s): the relay reads the whole table at each poll', n, kind),
	'make it as migrations/00019_outbox.sql does: btree on (xid), brin on (id, message_id)'
FROM generate_series(0, 7) n, (VALUES ('btree'), ('brin')) AS k (kind)
WHERE NOT EXISTS (
	SELECT FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_am a ON a.oid = c.relam
	WHERE i.indrelid = to_regclass('jetbox.outbox_' || n) AND i.indisvalid AND a.amname = kind)`},

	{"the inbox's partitions", `
SELECT 'error', 'inbox_partitions', format('the inbox has partitions until %s: after that workers take no message', coalesce((max(w) + 7)::text, 'never')),
	'start a relay or a worker, or run SELECT * FROM jetbox.maintain_inbox(''14 days'', ''14 days'')'
FROM jetbox.inbox_weeks() w HAVING coalesce(max(w) + 7, '-infinity') < (now() AT TIME ZONE 'UTC')::date + 3`},

	// A restore cannot make the key of a table into which an application has written meanwhile.
	{"the tables' keys", `
SELECT 'error', 'primary_key', format('jetbox.%I has no primary key: what is there twice is not noticed', relname),
	'restore the dump once more while no application writes, or remove what is there twice and add the key that a new database has'
FROM pg_class c WHERE relnamespace = 'jetbox'::regnamespace AND relname = ANY ('{scheduled,repeat,subject,batch,batch_member,inbox,large_payload}')
	AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary) ORDER BY relname`},

	// Postgres would not let us change the rows of these tables: a published UPDATE or DELETE has to say which row it is about.
	{"publications", `
SELECT DISTINCT 'error', 'publication', format('a publication has %s, which has no replica identity: Postgres refuses to change its rows', c.oid::regclass),
	format('ALTER TABLE %s REPLICA IDENTITY FULL, or a publication without the schema jetbox', c.oid::regclass)
FROM pg_publication p JOIN pg_publication_tables t USING (pubname)
JOIN pg_class c ON c.relname = t.tablename AND c.relnamespace = 'jetbox'::regnamespace
WHERE t.schemaname = 'jetbox' AND (p.pubupdate OR p.pubdelete) AND (c.relreplident = 'n' OR c.relreplident IN ('d', 'i') AND NOT EXISTS (
	SELECT FROM pg_index i WHERE i.indrelid = c.oid AND CASE c.relreplident WHEN 'd' THEN i.indisprimary ELSE i.indisreplident END))`},

	{"foreign triggers", `
SELECT 'warning', 'foreign_trigger', format('trigger %I ON %s is not of jetbox: if it fails, so does what jetbox does there', t.tgname, c.oid::regclass),
	format('DROP TRIGGER %I ON %s', t.tgname, c.oid::regclass)
FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_proc f ON f.oid = t.tgfoid
WHERE c.relnamespace = 'jetbox'::regnamespace AND f.pronamespace <> 'jetbox'::regnamespace
	AND NOT t.tgisinternal AND t.tgparentid = 0 AND t.tgenabled <> 'D' ORDER BY 3`},

	// Roles belong to the cluster, so only the CONNECT privilege separates the databases that use them. pg_shdepend shows in which
	// databases a role has privileges. A grantee of 0 is PUBLIC.
	{"the other databases of the cluster", `
WITH shared AS (
	SELECT r.oid FROM pg_namespace n, aclexplode(n.nspacl) a JOIN pg_roles r ON r.oid = a.grantee
	WHERE n.nspname = 'jetbox' AND r.rolname = ANY ('{jetbox_producer,jetbox_relay,jetbox_worker,jetbox_consumer,jetbox_api,jetbox_operator}')
), others AS (
	SELECT datname FROM pg_database d WHERE datname <> current_database() AND EXISTS (
		SELECT FROM pg_shdepend WHERE dbid = d.oid AND refclassid = 'pg_authid'::regclass AND refobjid IN (SELECT oid FROM shared))
)
SELECT 'warning', 'shared_roles',
	format('the roles of jetbox are also used in other databases of this cluster, such as %I, whose users can connect to %I and have the same privileges on its messages',
		(SELECT min(datname) FROM others), current_database()),
	format('as the owner of the database, add its other users to the GRANT and run: GRANT CONNECT ON DATABASE %1$I TO %2$I; REVOKE CONNECT ON DATABASE %1$I FROM %3$s',
		current_database(), session_user, string_agg(DISTINCT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END, ', '))
FROM pg_database d, aclexplode(coalesce(d.datacl, acldefault('d', d.datdba))) a
WHERE d.datname = current_database() AND a.privilege_type = 'CONNECT' AND (a.grantee = 0 OR a.grantee IN (SELECT oid FROM shared))
HAVING count(*) > 0 AND EXISTS (SELECT FROM others)`},

	// What this role may not do and relay and worker must, unless it may do all that one of relay, worker, API and operator
	// must: then that is what it is for.
	{"privileges", `
WITH need (part, relation, privilege) AS (SELECT part, 'jetbox.' || name, regexp_split_to_table(list, ' ') FROM (VALUES
	('relay', 'outbox', 'SELECT INSERT'), ('relay', 'outbox_0', 'TRUNCATE'), ('relay', 'relay_batch', 'SELECT INSERT DELETE'),
	('relay', 'relay_lease', 'SELECT UPDATE'), ('relay', 'scheduled', 'SELECT UPDATE DELETE'), ('relay', 'repeat', 'SELECT UPDATE DELETE'),
	('relay', 'subject', 'SELECT INSERT UPDATE DELETE'), ('relay', 'waiting', 'INSERT'), ('relay', 'dead_letter', 'INSERT UPDATE'),
	('worker', 'dead_letter', 'INSERT UPDATE'), ('worker', 'inbox', 'SELECT INSERT'), ('worker', 'failed_attempt', 'SELECT INSERT DELETE'),
	('api', 'idempotency_key', 'INSERT'), ('api', 'operator_action', 'DELETE'), ('api', 'dead_letter', 'DELETE'),
	('operator', 'relay_batch', 'INSERT'), ('operator', 'dead_letter', 'DELETE'), ('operator', 'api_token', 'INSERT')) AS v (part, name, list)
), missing AS (
	SELECT part, format('%s ON %s', privilege, relation) AS missing FROM need
	WHERE NOT CASE WHEN privilege IN ('TRUNCATE', 'DELETE') THEN has_table_privilege(relation, privilege)
		ELSE has_any_column_privilege(relation, privilege) END
	UNION ALL
	SELECT part, 'EXECUTE ON FUNCTION ' || f FROM (VALUES
		('worker', 'jetbox.maintain_inbox(interval, interval)'), ('relay', 'jetbox.summarize_outbox(int, bigint)')) AS f (part, f)
	WHERE NOT has_function_privilege(f, 'EXECUTE')
)
SELECT DISTINCT 'error', 'privilege', 'this role may not ' || missing, format('GRANT %s TO %I', missing, session_user)
FROM missing WHERE part IN ('relay', 'worker') AND (SELECT count(DISTINCT part) FROM missing) = 4`},
}

// stepsLook finds next messages that would become dead letters. It finds nothing in a database in which no relay has run yet.
var stepsLook = look{"the next steps", `
SELECT 'error', 'next_step', 'a handler leads to ' || s || ', and no stream takes that: its next messages become dead letters',
	'add ' || s || ' to the subjects of a stream in the relay''s jetbox.yaml, or correct then or on_dead'
FROM unnest(@steps::text[]) AS s
WHERE s <> '' AND EXISTS (SELECT FROM jetbox.relay_stream) AND NOT EXISTS (SELECT FROM jetbox.relay_stream r WHERE s ~ r.takes)`}

// functionsLook finds functions as a worker does when it starts: with capitals in the name, too. It reads the catalog,
// because to_regprocedure refuses a role that may not use the function's schema, and such a role may well ask. Rights are
// judged only if this role may do a worker's work. Which tables a function uses is not known before it runs.
var functionsLook = look{"the handlers' functions", `
SELECT 'error', 'function', 'a handler calls SQL function ' || f || '(jetbox.message), which ' || mistake[1] || ': no worker starts', mistake[2]
FROM (
	SELECT DISTINCT ON (f, r) f, CASE
		WHEN p.oid IS NULL THEN ARRAY['does not exist', 'create the function, or correct its name in jetbox.yaml']
		WHEN p.proretset OR p.prokind <> 'f' THEN ARRAY['does not return a single value', 'have it return one value, or void']
		WHEN NOT has_table_privilege('jetbox.failed_attempt', 'INSERT') THEN NULL
		WHEN r <> '' AND NOT coalesce(pg_has_role(to_regrole(quote_ident(r)), 'MEMBER'), false)
			THEN ARRAY[format('is to run as role %I, and role %I is no member of that', r, current_user), format('GRANT %I TO %I', r, current_user)]
		WHEN NOT has_schema_privilege(caller, p.pronamespace, 'USAGE')
			THEN ARRAY[format('role %I may not call', caller), format('GRANT USAGE ON SCHEMA %I TO %I', p.nspname, caller)]
		WHEN NOT has_function_privilege(caller, p.oid, 'EXECUTE')
			THEN ARRAY[format('role %I may not call', caller), format('GRANT EXECUTE ON FUNCTION %I.%I(jetbox.message) TO %I', p.nspname, p.proname, caller)]
		END AS mistake
	FROM unnest(@functions::text[], @roles::text[]) AS h (f, r)
	CROSS JOIN LATERAL (SELECT coalesce(nullif(r, ''), current_user)::name AS caller) c
	LEFT JOIN LATERAL (
		SELECT p.*, n.nspname, CASE WHEN f ~ '[.]' THEN n.nspname || '.' || p.proname ELSE p.proname::text END AS called
		FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
		WHERE p.pronargs = 1 AND p.proargtypes[0] = 'jetbox.message'::regtype AND (f ~ '[.]' OR n.nspname = ANY (current_schemas(true)))
	) p ON p.called IN (f, lower(f))
	WHERE f <> ''
	ORDER BY f, r, p.called <> lower(f), array_position(current_schemas(true), p.nspname)
) AS h WHERE mistake IS NOT NULL`}
