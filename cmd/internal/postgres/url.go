package postgres

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
)

// People paste URLs of psql, of other libraries and of their provider, and passwords with any character. What follows
// reads a URL as psql does. An error quotes nothing of it: any part of a broken URL may be the password.

var (
	errEncode = errors.New("is not a valid URL: percent-encode all characters in the password other than letters and digits")
	errNoURL  = errors.New("is neither a URL nor a list of keywords such as host=db: a URL must begin with postgres://")
)

// connectionString returns what pgx understands of text, which is a URL or has keywords already.
func connectionString(text string) (string, error) {
	text = typed.Unquote(text)
	scheme, rest, isURL := strings.Cut(text, "://")
	if !isURL || keyword.MatchString(scheme) { // the value of a keyword may contain :// too
		if text != "" && !keyword.MatchString(text) {
			return "", errNoURL
		}
		return text, nil
	}
	scheme = strings.ToLower(scheme)
	if !ownScheme.MatchString(scheme) {
		if otherScheme.MatchString(scheme) {
			return "", fmt.Errorf("begins with %s://, which is specific to another library: use postgres:// instead", scheme)
		}
		return "", errNoURL
	}
	settings, err := readURL(rest, strings.Contains(scheme, "+"))
	if err != nil {
		return "", err
	}
	var list []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		list = append(list, name+"='"+escaped.Replace(settings[name])+"'")
	}
	return strings.Join(list, " "), nil
}

var (
	// keyword finds one of those that a connection string without a URL has.
	keyword = regexp.MustCompile(`(^|\s)(host|hostaddr|port|dbname|database|user|password|passfile|service|servicefile|ssl[a-z]+|options|` +
		`application_name|connect_timeout|target_session_attrs|pool_[a-z_]+)\s*=`)
	// ownScheme matches the schemes that jetbox accepts. SQLAlchemy appends the name of a driver, as in postgresql+asyncpg.
	ownScheme = regexp.MustCompile(`^postgres(ql)?(\+[a-z0-9_]+)?$`)
	// otherScheme is what Django, Rails and JDBC write before ://.
	otherScheme = regexp.MustCompile(`^(jdbc:)?(postgres|postgresql|postgis|cockroachdb|psql|pg|pgsql)(\+[a-z0-9]{1,12})?$`)
	escaped     = strings.NewReplacer(`\`, `\\`, `'`, `\'`)
)

// readURL reads what follows postgres://. sqlalchemy is true if the scheme names a driver.
func readURL(rest string, sqlalchemy bool) (map[string]string, error) {
	settings := map[string]string{}
	authority, rest := cutUser(rest)
	if authority != nil {
		user, password, _ := strings.Cut(*authority, ":")
		settings["user"], settings["password"] = user, password
	}
	hosts, query, _ := strings.Cut(rest, "?")
	hosts, settings["dbname"], _ = strings.Cut(hosts, "/")
	if strings.Contains(settings["dbname"], "@") {
		return nil, errEncode // a slash in the password
	}
	settings["host"], settings["port"] = cutPorts(hosts)
	for name, value := range settings {
		var err error
		if settings[name], err = url.PathUnescape(value); err != nil {
			return nil, errEncode
		}
		if value == "" {
			delete(settings, name)
		}
	}
	return settings, readQuery(query, authority != nil, sqlalchemy, settings)
}

// cutUser cuts at the @ before the host. psql takes the first one, and no host has one: so a password may have some.
func cutUser(rest string) (user *string, host string) {
	end := strings.IndexByte(strings.ReplaceAll(rest, "://", ":::")+"/", '/') // only a password can contain ://
	first := strings.IndexByte(rest[:end], '@')
	if first < 0 {
		return nil, rest
	}
	if query := strings.IndexByte(rest[first:end], '?'); query >= 0 {
		end = first + query
	}
	at := strings.LastIndexByte(rest[:end], '@')
	before := rest[:at]
	return &before, rest[at+1:]
}

// cutPorts parts "a:1,[::1]:2" into "a,::1" and "1,2".
func cutPorts(list string) (hosts, ports string) {
	var names, numbers []string
	for one := range strings.SplitSeq(list, ",") {
		name, number := one, ""
		if colon := strings.LastIndexByte(one, ':'); colon > strings.LastIndexByte(one, ']') {
			name, number = one[:colon], one[colon+1:]
		}
		names, numbers = append(names, strings.Trim(name, "[]")), append(numbers, number)
	}
	if strings.Trim(strings.Join(numbers, ""), ",") == "" {
		return strings.Join(names, ","), ""
	}
	return strings.Join(names, ","), strings.Join(numbers, ",")
}

var parameter = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.]*$`)

// sslModes lists the values of sslmode from the weakest to the strictest.
var sslModes = []string{"disable", "allow", "prefer", "require", "verify-ca", "verify-full"}

func readQuery(query string, hasUser, sqlalchemy bool, settings map[string]string) error {
	if query == "" {
		return nil
	}
	if sqlalchemy {
		query = strings.ReplaceAll(query, "+", "%20")
	}
	for pair := range strings.SplitSeq(query, "&") {
		name, value, ok := strings.Cut(pair, "=")
		value, err := url.PathUnescape(value)
		if !ok || err != nil || !parameter.MatchString(name) || !hasUser && name != "user" && name != "password" && strings.Contains(value, "@") {
			return errEncode // a question mark in the password
		}
		if sqlalchemy && name == "ssl" && (value == "1" || strings.EqualFold(value, "true")) {
			value = "verify-full" // with ssl=True, asyncpg verifies the certificate and the host name
		}
		mayWeaken := name == "sslmode" && !sqlalchemy // as in psql, the last sslmode applies
		if name, value, err = translate(name, value); err != nil {
			return err
		}
		if name == "sslmode" && !mayWeaken && slices.Index(sslModes, value) < slices.Index(sslModes, settings[name]) {
			continue
		}
		if name != "" {
			settings[name] = value
		}
	}
	return nil
}

// translate returns the parameter of psql or pgx for one of another library, and none for one about that library's pool.
func translate(name, value string) (string, string, error) {
	switch name {
	case "schema", "currentSchema": // Prisma, JDBC
		return "search_path", value, nil
	case "unix_sock": // pg8000
		return "host", strings.TrimSuffix(value, "/.s.PGSQL.5432"), nil
	case "ApplicationName":
		return "application_name", value, nil
	case "pgbouncer": // Prisma, Supabase
		if value == "true" {
			return "default_query_exec_mode", "cache_describe", nil
		}
		return "", "", nil
	case "ssl", "ssl_require": // node-postgres, asyncpg, JDBC, Django
		mode, ok := map[string]string{"true": "require", "True": "require", "1": "require", "no-verify": "require", "false": "disable", "False": "disable", "0": "disable"}[value]
		if value = strings.ReplaceAll(value, "verify_", "verify-"); slices.Contains(sslModes, value) {
			mode, ok = value, true
		}
		if !ok {
			return "", "", fmt.Errorf("has an unsupported value for the parameter %s: use sslmode=require or sslmode=verify-full", name)
		}
		return "sslmode", mode, nil
	case "keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count": // jetbox sets its own keepalives
		return "", "", nil
	case "gssencmode":
		if value == "require" {
			return "", "", errors.New("has gssencmode=require, but jetbox does not support GSSAPI encryption: use sslmode=require or sslmode=verify-full")
		}
		return "", "", nil
	case "sslaccept", "sslidentity", "sslfactory", "ssl_context", "direct_tls":
		return "", "", fmt.Errorf("has the parameter %s, which is specific to another library: use sslmode, sslrootcert, sslcert and sslkey, as with psql", name)
	case "connection_limit", "pool_timeout", "socket_timeout", "statement_cache_size", "prepared_statement_cache_size", // Prisma, asyncpg
		"async_fallback", "command_timeout", "prepare_threshold", // SQLAlchemy's drivers
		"pool", "prepared_statements", "checkout_timeout", "reaping_frequency", "encoding", // Rails
		"conn_max_age", "conn_health_checks", "pool_size", "max_overflow", "uselibpqcompat": // Django, SQLAlchemy, node-postgres
		return "", "", nil
	}
	return name, value, nil
}

// checkHosts refuses what is no host. It may be a password, and would go to a name server and into errors.
func checkHosts(cfg *pgxpool.Config) error {
	hosts := []string{cfg.ConnConfig.Host}
	for _, f := range cfg.ConnConfig.Fallbacks {
		hosts = append(hosts, f.Host)
	}
	for _, host := range hosts {
		address, _, _ := strings.Cut(host, "%") // the zone of an IPv6 address
		if !strings.HasPrefix(host, "/") && net.ParseIP(address) == nil && strings.ContainsAny(host, " :@;=?#\"'<>{}|\\^`&") {
			return errors.New("has an invalid host name: begin with postgres://, and percent-encode all characters in the password other than letters and digits")
		}
	}
	return nil
}
