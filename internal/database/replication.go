package database

// FragilePublicationsSQL finds the publications whose subscribers will stop replicating when the inbox gets its next partition, because
// they lack that table. It returns the problem and its remedy. Postgres shows which publications a slot uses only while a subscriber is
// connected, and only to privileged roles. Without that information, the query considers every slot that uses the built-in logical replication.
const FragilePublicationsSQL = `
SELECT format('publication %I includes the inbox, which gets a new partition every week: a Postgres subscriber on slot %s lacks that table, '
		'and then stops replicating all tables', p.pubname, string_agg(s.slot_name::text, ' or ' ORDER BY s.slot_name)) AS found,
	'publish only the application''s tables, with CREATE PUBLICATION ... FOR TABLE or FOR TABLES IN SCHEMA, and switch the subscriber over: see docs/postgres.md' AS fix
FROM pg_publication p
JOIN pg_replication_slots s ON s.database = current_database() AND s.plugin = 'pgoutput'
LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid AND a.query ~ 'publication_names'
WHERE NOT p.pubviaroot AND coalesce(strpos(a.query, p.pubname) > 0, true) AND (p.puballtables
	OR EXISTS (SELECT FROM pg_publication_rel r WHERE r.prpubid = p.oid AND r.prrelid = to_regclass('jetbox.inbox'))
	OR EXISTS (SELECT FROM pg_depend x JOIN pg_depend y USING (classid, objid) -- FOR TABLES IN SCHEMA, whose catalog PostgreSQL 14 lacks
		WHERE (x.refclassid, x.refobjid, y.refclassid, y.refobjid) = (p.tableoid, p.oid, 'pg_namespace'::regclass, to_regnamespace('jetbox'))))
GROUP BY p.pubname ORDER BY p.pubname`
