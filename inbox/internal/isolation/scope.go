// Package isolation detects handlers that change the state of their Postgres session, so that the worker does not let other
// messages share their transaction.
//
// Postgres cannot list the custom settings that a transaction has changed, such as app.tenant, and RESET ALL would also undo
// the settings of the application's pool. So this package reads SQL instead: the statements that a Go handler sends, and the
// source of the functions and triggers that they can reach. A false positive only costs speed.
package isolation

import (
	"slices"
	"strings"
)

// Scope says for how long a change to the session lasts.
type Scope int

// The scopes, from the shortest to the longest.
const (
	None        Scope = iota
	Transaction       // the change lasts until the COMMIT, or is harmless after the COMMIT
	Session           // the change lasts until the session is reset
)

// Change is a change to the session. The zero value means that there is none.
type Change struct {
	Scope Scope
	Cause string // the SQL command that makes the change, for use in log messages
}

func (c Change) or(other Change) Change {
	if other.Scope > c.Scope {
		return other
	}
	return c
}

// tokens is SQL in lower case, split into words and single characters of punctuation.
type tokens []string

// maxIdentifier is the number of bytes to which Postgres truncates a name.
const maxIdentifier = 63

// tokenize removes comments and double quotes. It keeps the contents of string literals only if dynamic is true, because in
// a function or a DO block they may be executed.
func tokenize(sql string, dynamic bool) (list tokens) {
	sql = strings.ToLower(sql)
	quoted, escapes := false, false
	for i := 0; i < len(sql); {
		n := 1
		switch rest := sql[i:]; {
		case !quoted && strings.HasPrefix(rest, "e'"):
			n, quoted, escapes, list = 2, true, true, append(list, "'")
		case quoted && escapes && rest[0] == '\\':
			n = 2
		case rest[0] == '\'':
			escapes = escapes && (!quoted || strings.HasPrefix(rest, "''")) // a doubled quote does not end the literal
			quoted, list = !quoted, append(list, "'")
		case quoted && !dynamic, rest[0] <= ' ', rest[0] == '"':
		case !quoted && strings.HasPrefix(rest, "--"):
			n = lengthThrough(rest, "\n")
		case !quoted && strings.HasPrefix(rest, "/*"):
			n = lengthThrough(rest, "*/")
		default:
			for isWord(rest[0]) && n < len(rest) && isWord(rest[n]) {
				n++
			}
			list = append(list, strings.ToValidUTF8(rest[:min(n, maxIdentifier)], ""))
			dynamic = dynamic || rest[:n] == "do" && list.startsStatement(len(list)-1)
		}
		i += n
	}
	return list
}

func lengthThrough(s, end string) int {
	if i := strings.Index(s, end); i >= 0 {
		return i + len(end)
	}
	return len(s)
}

func isWord(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '_' || c >= 0x80
}

// is reports whether token i is one of words. An index out of range counts as the empty token.
func (t tokens) is(i int, words ...string) bool {
	if i < 0 || i >= len(t) {
		return slices.Contains(words, "")
	}
	return slices.Contains(words, t[i])
}

// startsStatement reports whether token i is the first word of a statement, in SQL, in PL/pgSQL or in a string that is executed.
func (t tokens) startsStatement(i int) bool {
	return t.is(i-1, "", ";", "$", "begin", "then", "else", "loop") ||
		t.is(i-1, "'") && (t.is(i-2, "execute") || t.is(i-3, "format") || t.is(i-6, "concat_ws") || t.is(i-3, ":") && t.is(i-2, "="))
}

// change returns the longest-lasting change that t makes directly. It does not examine the functions that t calls.
func (t tokens) change() (c Change) {
	for i := range t {
		c = c.or(t.changeAt(i))
	}
	return c
}

func (t tokens) changeAt(i int) Change {
	switch word := t[i]; {
	case word == "set_config" && t.is(i+1, "(") && t.is(t.closing(i+1)-1, "true") && t.is(t.closing(i+1)-2, ","):
		return Change{Transaction, "set_config"}
	case word == "set_config" && t.is(i+1, "("):
		return Change{Session, "set_config with is_local other than true"}
	case word == "set" && t.is(i+1, "local", "constraints", "transaction") && !t.is(i+2, "=", "."):
		return Change{Transaction, "SET " + strings.ToUpper(t[i+1])}
	case (word == "set" || word == "reset") && t.startsStatement(i) && !t.is(i+1, ":", "=", "else", "end", "when"):
		return Change{Session, strings.ToUpper(word)}
	case t.is(i, "pg_advisory_lock", "pg_advisory_lock_shared", "pg_try_advisory_lock", "pg_try_advisory_lock_shared"):
		return Change{Session, word}
	case t.callsComputedName(i):
		return Change{Session, "a call to a function whose name is computed"}
	case word == "update" && (t.is(i+1, "pg_settings") || t.is(i+3, "pg_settings")):
		return Change{Session, "UPDATE pg_settings"}
	case word == "create" && t.createsTemporary(i) && !t.statementFrom(i).endsWithCommit(),
		word == "into" && t.is(i+1, "temp", "temporary") && !t.is(i-1, "insert", "merge") && !t.is(i+2, "from", ";", ","):
		return Change{Session, "a temporary table without ON COMMIT DROP"}
	case word == "create" && t.createsTemporary(i), word == "pg_temp" && t.is(i+1, "."):
		return Change{Transaction, "a temporary table"}
	case word == "cursor" && t.is(i+1, "with") && t.is(i+2, "hold"):
		return Change{Session, "a cursor WITH HOLD"}
	case word == "cursor" && t.is(i+1, "for", "without"), word == "open" && t.startsStatement(i) && t.is(i+2, "for", "scroll", "no", ";", "("):
		return Change{Transaction, "a cursor"}
	}
	return Change{}
}

// callsComputedName reports whether dynamic SQL begins at index i with a call such as SELECT %I($1), which could reach any function.
func (t tokens) callsComputedName(i int) bool {
	if !t.is(i, "select", "call") || !t.is(i-1, "'") {
		return false
	}
	computed := false
	for ; !t.is(i, "(", "from", ",", ";", ""); i++ {
		computed = computed || t.is(i, "%", "|")
	}
	return computed && t.is(i, "(")
}

// createsTemporary reports whether the CREATE at index i creates a temporary object.
func (t tokens) createsTemporary(i int) bool {
	for i++; t.is(i, "or", "replace", "global", "local"); {
		i++
	}
	return t.is(i, "temp", "temporary") || t.is(i+1, "pg_temp") || t.is(i+4, "pg_temp") // IF NOT EXISTS may come before the name
}

// endsWithCommit reports whether the temporary table that t creates cannot affect the next transaction. That is the case with
// ON COMMIT DROP, and with ON COMMIT DELETE ROWS if the statement also has IF NOT EXISTS.
func (t tokens) endsWithCommit() bool {
	i := slices.Index(t, "commit")
	return i >= 0 && (t.is(i+1, "drop") || t.is(i+1, "delete") && slices.Contains(t[:i], "exists"))
}

// statementFrom returns the tokens from index i to the end of the statement.
func (t tokens) statementFrom(i int) tokens {
	if n := slices.Index(t[i:], ";"); n >= 0 {
		return t[i : i+n]
	}
	return t[i:]
}

// closing returns the index of the parenthesis that closes the one at index open, or len(t) if there is none.
func (t tokens) closing(open int) int {
	depth := 0
	for i := open; i < len(t); i++ {
		switch t[i] {
		case "(":
			depth++
		case ")":
			if depth--; depth == 0 {
				return i
			}
		}
	}
	return len(t)
}

// references calls found for each name in t that could be a table, and for each that could be a function. Function names are
// passed with "(" appended.
func (t tokens) references(found func(name string)) {
	for i, word := range t {
		if t.is(i+1, "(") {
			found(word + "(")
		}
		if t.is(i-1, "into", "update", "from", "only", "truncate", "table", "copy", "join", ".") {
			found(word)
		}
		if t.writesComputedTable(i) {
			found(anyTable)
		}
	}
}

// anyTable is the placeholder that tokens.references reports for a table whose name is computed at run time.
const anyTable = "any table"

// writesComputedTable reports whether dynamic SQL begins at index i with a statement such as INSERT INTO %I, which could fire any trigger.
func (t tokens) writesComputedTable(i int) bool {
	if !t.is(i, "insert", "update", "delete", "merge") || !t.is(i-1, "'", "$") {
		return false
	}
	for ; !t.is(i, "(", "set", "where", "values", "select", "using", ";", ""); i++ {
		if t.is(i, "%", "|") {
			return true
		}
	}
	return false
}
