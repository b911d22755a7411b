package database

// RenewInboxSQL creates the inbox's partition for today if it is missing, as in a database that no daemon has used for
// weeks. It does nothing for a role that may not create partitions.
const RenewInboxSQL = `
DO $$ BEGIN
	IF NOT EXISTS (SELECT FROM jetbox.inbox_weeks() w WHERE w + 7 > (now() AT TIME ZONE 'UTC')::date + 1) THEN
		PERFORM jetbox.keep_inbox();
	END IF;
EXCEPTION WHEN insufficient_privilege THEN
	NULL;
END $$`
