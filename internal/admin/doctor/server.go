package doctor

var serverLooks = []look{
	{"the server", `
SELECT 'error', 'postgres_version', 'PostgreSQL ' || current_setting('server_version'), 'use PostgreSQL 14 or newer'
WHERE current_setting('server_version_num')::int < 140000
UNION ALL
SELECT 'error', 'standby', 'this server is a standby', 'point DATABASE_URL at the primary, or add target_session_attrs=read-write'
WHERE pg_is_in_recovery()
UNION ALL
SELECT 'error', 'fsync', format('fsync is %s, full_page_writes is %s: a machine crash can destroy committed jobs', fsync, pages),
	'ALTER SYSTEM RESET fsync; ALTER SYSTEM RESET full_page_writes; SELECT pg_reload_conf();'
FROM current_setting('fsync') AS fsync, current_setting('full_page_writes') AS pages WHERE 'off' IN (fsync, pages)`},

	{"the encoding", `
SELECT 'error', 'encoding', 'server_encoding is ' || name || ': Postgres rejects jobs with characters that this encoding lacks',
	'pg_dump this database into one created with CREATE DATABASE ... TEMPLATE template0 ENCODING ''UTF8'''
FROM current_setting('server_encoding') AS name WHERE name <> 'UTF8'`},

	{"the role", `
SELECT 'warning', 'superuser', 'role ' || rolname || ' is a superuser, so it bypasses all privilege checks',
	'give each daemon its own user that is a member of jetbox_relay, jetbox_worker or jetbox_api: see docs/security.md'
FROM pg_roles WHERE rolname = session_user AND rolsuper AND NOT @private`},

	{"the grants", `
SELECT 'error', 'grants', 'jetbox''s privileges are missing, for example after a restore with --no-acl', 'jetbox migrate up (run it as the user that installs jetbox)'
FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE n.nspname = 'jetbox' AND p.proname = 'end_turns' AND p.proacl IS NULL AND to_regrole('jetbox_producer') IS NOT NULL`},

	// reset_val is the session's initial value. The current value may differ, because jetbox changes some settings for its own
	// statements, but not for handlers. Durations are in milliseconds.
	{"the settings", `
SELECT level, name, format('%s is %s: %s', name, reset_val, why), replace(fix, 'CURRENT_USER', quote_ident(session_user))
FROM pg_settings JOIN (VALUES
	('warning', 'synchronous_commit', 'off', NULL, 'jobs are still committed synchronously, but a crash can undo an operator''s most recent changes',
		'ALTER ROLE CURRENT_USER RESET synchronous_commit; or the same with ALTER DATABASE'),
	('error', 'default_transaction_read_only', 'on', NULL, 'jetbox cannot write to the database',
		'ALTER ROLE CURRENT_USER RESET default_transaction_read_only; or the same with ALTER DATABASE or ALTER SYSTEM'),
	('warning', 'statement_timeout', NULL, 10000, 'Postgres cancels a handler''s statement after this many ms, regardless of the handler''s timeout',
		'ALTER ROLE CURRENT_USER SET statement_timeout = ''60s'''),
	('warning', 'idle_in_transaction_session_timeout', NULL, 30000, 'a handler that waits this many ms for an external service loses its transaction',
		'ALTER ROLE CURRENT_USER SET idle_in_transaction_session_timeout = ''60s'''),
	('warning', 'transaction_timeout', NULL, 60000, 'Postgres closes a handler''s connection after this many ms, regardless of the handler''s timeout',
		'ALTER ROLE CURRENT_USER SET transaction_timeout = ''60s'''),
	('warning', 'lock_timeout', NULL, 1000, 'a handler is interrupted if it has to wait this many ms for a lock',
		'ALTER ROLE CURRENT_USER SET lock_timeout = 0'),
	('warning', 'enable_seqscan', 'off', NULL, 'unless jit is off too, Postgres compiles even small queries, which delays each job by seconds',
		'ALTER ROLE CURRENT_USER SET enable_seqscan = on'),
	('error', 'session_replication_role', 'replica', NULL, 'the outbox''s trigger does not run, so invalid jobs are accepted',
		'ALTER ROLE CURRENT_USER RESET session_replication_role')
) AS rule (level, name, wrong, below, why, fix) USING (name)
WHERE CASE WHEN below IS NULL THEN reset_val = wrong ELSE reset_val::int BETWEEN 1 AND below - 1 END`},

	// This check ignores event triggers that cannot fire when an inbox partition is created.
	{"event triggers", `
SELECT 'warning', 'event_trigger', 'these event triggers run when the inbox creates its weekly partition: '
	|| string_agg(quote_ident(evtname), ', ' ORDER BY evtname) || '. If one of them fails, the partition is not created',
	'make them ignore the jetbox schema, or run ALTER EVENT TRIGGER ... DISABLE'
FROM pg_event_trigger
WHERE evtenabled IN ('O', 'A') AND evtevent IN ('ddl_command_start', 'ddl_command_end', 'sql_drop')
	AND (evttags IS NULL OR evttags && ARRAY['CREATE TABLE', 'ALTER TABLE', 'DROP TABLE', 'CREATE INDEX'])
HAVING count(*) > 0`},

	// Prepared transactions are included, because they never time out. Postgres's own processes, such as autovacuum, are ignored.
	{"open transactions", `
SELECT 'warning', 'hidden_transactions',
	format('role %s cannot see other roles'' transactions, so doctor cannot detect old transactions that delay jobs', session_user),
	format('GRANT pg_read_all_stats TO %I', session_user)
WHERE NOT pg_has_role(current_user, 'pg_read_all_stats', 'USAGE')
UNION ALL
SELECT 'warning', 'old_transaction',
	format('%s has been open for %s s: it blocks vacuum and can block migrations, and any jobs that it has enqueued have not been published yet', who, round(extract(epoch FROM now() - since))),
	'commit it, or run ' || fix
FROM (
	SELECT format('transaction of %s, pid %s,', coalesce(usename, '?'), pid), xact_start, format('SELECT pg_terminate_backend(%s)', pid)
	FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname = current_database() AND backend_type = 'client backend'
	UNION ALL
	SELECT 'prepared transaction of ' || owner, prepared, 'ROLLBACK PREPARED ' || quote_literal(gid)
	FROM pg_prepared_xacts WHERE database = current_database()
) AS t (who, since, fix) WHERE since < now() - @old::interval`},

	// Row level security can hide the schema version, so this check runs even if the schema check fails. It is an error even if this
	// role sees all rows, because the daemons may use another role.
	{"row level security", `
SELECT 'error', 'row_security', format('row level security is on for %s: daemons that do not own the table fail, and applications cannot enqueue jobs', oid::regclass),
	format('ALTER TABLE %s DISABLE ROW LEVEL SECURITY', oid::regclass)
FROM pg_class WHERE relnamespace = to_regnamespace('jetbox') AND relrowsecurity ORDER BY relname`},
}
