package isolation

import (
	"strings"
	"testing"
)

func TestDetector_FindsChangesInStatementsFunctionsAndTriggers(t *testing.T) {
	t.Parallel()
	var d Detector
	d.catalog.Store(newCatalog([]definition{
		{Name: "as_tenant(", Source: `BEGIN PERFORM set_config('app.tenant', lower(t), true); END`},
		{Name: "outer(", Source: `SELECT app."As_Tenant"($1)`},
		{Name: "recursive(", Source: `SELECT recursive(n - 1) + outer(n)`},
		{Name: "dynamic(", Source: `BEGIN EXECUTE format('SET ROLE %I', r); END`},
		{Name: "listed(", Source: `BEGIN EXECUTE concat_ws(' ', 'SET', 'LOCAL', 'app.t = 4'); END`},
		{Name: "built(", Source: `BEGIN q := 'SET search_path = ' || s; EXECUTE q; END`},
		{Name: "dispatch(", Source: `BEGIN EXECUTE format('SELECT app.%I($1)', kind) USING m; END`},
		{Name: "joined(", Source: `BEGIN EXECUTE 'SELECT on_' || kind || '($1)' USING m; END`},
		{Name: "yearly(", Source: `BEGIN EXECUTE format('INSERT INTO orders_%s VALUES (1)', year); END`},
		{Name: "fixed(", Source: `BEGIN EXECUTE format('UPDATE t SET %I = 1', c); END`},
		{Name: "column(", Source: `BEGIN EXECUTE format('SELECT %I FROM t WHERE f(1)', c); END`},
		{Name: strings.Repeat("n", 63) + "(", Source: `RESET ALL`},
		{Name: "pages(", Source: `BEGIN OPEN c FOR SELECT 1; END`},
		{Name: "harmless(", Source: "BEGIN -- it's not SET LOCAL x\n UPDATE users\nSET role = 'set up'; RAISE 'reset failed'; END"},
		{Name: "orders", Source: `outer()`},
		{Name: "order items", Source: `set-tenant()`},
		{Name: "set-tenant(", Source: `BEGIN EXECUTE E'SELECT 1;\nSET app.tenant = 1'; END`},
	}))
	for sql, want := range map[string]Scope{
		`SET LOCAL app.tenant = 'a'`:                                   Transaction,
		`set local role x`:                                             Transaction,
		`SET CONSTRAINTS ALL DEFERRED`:                                 Transaction,
		`SELECT pg_catalog.set_config($1, f($2), TRUE)`:                Transaction,
		`CREATE TEMP TABLE t (n int); COMMIT`:                          Session,
		`CREATE TABLE IF NOT EXISTS pg_temp.t (n int)`:                 Session,
		`CREATE TEMP TABLE t (n int) ON COMMIT DROP`:                   Transaction,
		`CREATE LOCAL TEMPORARY TABLE t (n int) ON COMMIT DELETE ROWS`: Session,
		`CREATE TEMP TABLE IF NOT EXISTS t () ON COMMIT DELETE ROWS`:   Transaction,
		`CREATE TEMP TABLE IF NOT EXISTS t () ON COMMIT PRESERVE ROWS`: Session,
		`SET local.tenant = 1`:                                         Session,
		`INSERT INTO pg_temp.t VALUES (1)`:                             Transaction,
		`DECLARE c NO SCROLL CURSOR FOR SELECT 1`:                      Transaction,
		`DO 'BEGIN SET LOCAL a.b = 1; END'`:                            Transaction,
		`SELECT recursive(3)`:                                          Transaction,
		`SELECT pages()`:                                               Transaction,
		`INSERT INTO shop.orders VALUES (1)`:                           Transaction,
		`COPY "orders"`:                                                Transaction,
		`INSERT INTO app."Order Items" VALUES (1)`:                     Session,
		`SELECT "set-tenant"()`:                                        Session,
		`SELECT E'it\'s', E'a''\'', 'b\'; SET a.b = 1`:                 Session,
		`SELECT set_config('a.b', '1', c AND true)`:                    Session,
		`SELECT ` + strings.Repeat("n", 70) + `()`:                     Session,
		`SET search_path = a`:                                          Session,
		`/* why */ SET ROLE x`:                                         Session,
		`SELECT 1; RESET ALL`:                                          Session,
		`SELECT set_config('a.b', 'true', false)`:                      Session,
		`SELECT set_config($1, $2, $3)`:                                Session,
		`DO $$ BEGIN SET a.b = 1; END $$`:                              Session,
		`DECLARE c CURSOR WITH HOLD FOR SELECT 1`:                      Session,
		`SELECT dynamic('a'), outer(1)`:                                Session,
		`SELECT 1 AS n INTO TEMP t`:                                    Session,
		`UPDATE pg_catalog.pg_settings SET setting = 1`:                Session,
		`SELECT n INTO temp FROM t`:                                    None,
		`SELECT dispatch()`:                                            Session,
		`SELECT joined()`:                                              Session,
		`SELECT yearly()`:                                              Session,
		`SELECT fixed()`:                                               None,
		`SELECT column()`:                                              None,
		`SELECT built('a')`:                                            Session,
		`SELECT listed()`:                                              Session,
		``:                                                             None,
		`SELECT harmless(), as_tenant, orders FROM t`:                  None,
		`UPDATE t SET role = $1, local = true`:                         None,
		`UPDATE t SET local = true, temp = 20`:                         None,
		`INSERT INTO t VALUES ('; SET ROLE x', 'outer(1)')`:            None,
		`INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET n = 2`:     None,
		`SELECT current_setting('app.tenant') -- SET LOCAL x`:          None,
	} {
		if got := d.Change(sql); got.Scope != want {
			t.Errorf("Change(%s) = %+v, want scope %d", sql, got, want)
		}
	}
}
