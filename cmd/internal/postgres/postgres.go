// Package postgres reads how a person names a database. Errors show
// nothing of a connection string: any part of it may be the password.
package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Example is a URL as errors show it.
const Example = "postgres://relay@db/app"

// Parse reads what variable holds, and never shows it.
func Parse(variable, dsn, name string) (*pgxpool.Config, error) {
	text, err := connectionString(dsn)
	if err != nil {
		return nil, fmt.Errorf("%s %w; example: %s", variable, err, Example)
	}
	cfg, err := pgxpool.ParseConfig(text)
	if err != nil {
		return nil, fmt.Errorf("%s cannot be read%s; example: %s", variable, reason(err), Example)
	}
	if err := checkHosts(cfg); err != nil {
		return nil, fmt.Errorf("%s %w; example: %s", variable, err, Example)
	}
	params := cfg.ConnConfig.RuntimeParams
	params["application_name"] = cmp.Or(params["application_name"], "jetbox "+name)
	cfg.ConnConfig.ConnectTimeout = cmp.Or(cfg.ConnConfig.ConnectTimeout, 5*time.Second)
	cfg.ConnConfig.DialFunc = dialer.DialContext
	database.OwnDriver(cfg.ConnConfig)
	database.OwnSessions(&cfg.ConnConfig.Config)
	cfg.PingTimeout = gone / 3
	return cfg, nil
}

// reasons are the texts of pgx that quote nothing of the connection string, which may hold the password anywhere.
var reasons = []string{
	`missing "=" after`, "unterminated quoted string", "invalid keyword/value", "forbidden NUL byte",
	"unable to find service", "failed to read service file", "invalid port", "invalid connect_timeout", "port numbers to",
	"sslmode is invalid", `both "sslcert" and "sslkey" are required`, "unable to read CA file", "unable to add CA to cert pool",
	"unable to read sslkey", "failed to decode sslkey", "unable to find sslpassword", "unable to decrypt key",
	"unable to read cert", "unable to load cert", "unknown target_session_attrs", "invalid sslcertmode",
	"invalid min_protocol_version", "invalid max_protocol_version", "unknown channel_binding", "invalid require_auth",
	"pool_max_conns", "pool_min_conns", "pool_min_idle_conns", "pool_max_conn_lifetime_jitter", "pool_max_conn_lifetime",
	"pool_max_conn_idle_time", "pool_health_check_period", "pool_ping_timeout",
}

// reason is what can be said of err without a word of the connection string.
func reason(err error) string {
	e, ok := errors.AsType[*pgconn.ParseConfigError](err)
	if !ok {
		return ""
	}
	bare := *e
	bare.ConnString = "" // or a reason would be found in what the user wrote
	for _, r := range reasons {
		if strings.Contains(bare.Error(), r) {
			return ": " + r
		}
	}
	return ""
}

// unset stands for a password that a connection string does not set.
const unset = "(no password)"

var userAndPassword = regexp.MustCompile(`:[^/].*@`)

// HasPassword reads dsn as pgx does: the last of two equal keywords counts.
func HasPassword(dsn string) bool {
	text, err := connectionString(dsn)
	if err == nil {
		dsn = text
	}
	cfg, err := pgconn.ParseConfig("password='" + unset + "' " + dsn)
	if err != nil {
		return strings.Contains(dsn, "password") || userAndPassword.MatchString(dsn)
	}
	return cfg.Password != unset || strings.Contains(dsn, "sslpassword")
}

// gone is after how long a server counts as gone that does not even confirm what it got. Linux by itself waits a quarter
// of an hour, in which a worker would keep its messages from those that can reach another server.
const gone = 15 * time.Second

// dialer is for machines and firewalls that end without a word.
var dialer = net.Dialer{
	KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: gone / 3, Interval: gone / 5, Count: 3},
	Control:         boundSilence,
}
