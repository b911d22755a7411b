package api

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/jackc/pgx/v5"
	"golang.org/x/time/rate"

	"github.com/jetboxhq/jetbox/internal/database"
)

type ownerKey struct{}

// owner names the token of a request.
func owner(ctx context.Context) string {
	name, _ := ctx.Value(ownerKey{}).(string)
	return name
}

// authorize lets a request pass whose token has the operation's scope.
func (a *API) authorize(c huma.Context, next func(huma.Context)) {
	scope := Scope(c.Operation())
	if scope == "" {
		next(c)
		return
	}
	v, err := a.identify(c.Context(), c.RemoteAddr(), bearer(c.Header("Authorization")), c.Header("Authorization") != "")
	if err == nil && !v.May(scope) {
		err = errForbidden
		if v.External {
			err = errNotPermitted
		}
	}
	if err != nil {
		write(c, a.fail(c.Context(), err))
		return
	}
	next(huma.WithValue(c, ownerKey{}, v.Name))
}

// bearer is the token of an Authorization header, or empty.
func bearer(authorization string) string {
	kind, secret, _ := strings.Cut(authorization, " ")
	if !strings.EqualFold(kind, "bearer") {
		return ""
	}
	return secret
}

// identifySQL finds a token by its hash, so that nothing is compared byte by byte, and says whether any is needed.
const identifySQL = `
SELECT coalesce(t.name, ''), coalesce(t.scopes, '{}'), EXISTS (SELECT FROM jetbox.api_token)
FROM (SELECT) one
LEFT JOIN jetbox.api_token t ON t.hash = $1 AND t.revoked_at IS NULL
	AND (t.expires_at IS NULL OR t.expires_at > clock_timestamp())`

var (
	errUnauthorized = problem(http.StatusUnauthorized, "unauthorized", "send Authorization: Bearer and a token (jetbox token create)")
	errTooMany      = problem(http.StatusTooManyRequests, "too_many_failures", "too many wrong tokens came from this address: wait a second")
	errNotPermitted = problem(http.StatusForbidden, "forbidden", "the user does not have permission for this operation")
	errForbidden    = problem(http.StatusForbidden, "forbidden", "the token lacks this operation's scope")
)

// anonymous is who comes in while no token is needed.
const anonymous = "anonymous"

// Visitor is who sends a request.
type Visitor struct {
	Name   string // of the token, or anonymous
	Scopes []string
	// External means that an application or a proxy has authenticated the visitor, who therefore cannot log out of the dashboard.
	External bool
}

type visitorKey struct{}

// WithVisitor returns a context whose request comes from v, and needs no token.
func WithVisitor(ctx context.Context, v Visitor) context.Context {
	return context.WithValue(ctx, visitorKey{}, v)
}

// May reports whether v has a scope.
func (v Visitor) May(scope string) bool { return slices.Contains(v.Scopes, scope) }

// Anonymous reports whether v has no token, and needs none.
func (v Visitor) Anonymous() bool { return v.Name == anonymous }

// Admit says who sends r, for pages beside the API: with token, which may be empty. Where no token is needed it may
// also be wrong: a browser sends the cookie of another jetbox on this machine. A bearer token in r takes precedence.
// Its error is a Problem.
func (a *API) Admit(r *http.Request, token string) (Visitor, error) {
	if p := a.checkSite(r); p != nil {
		return Visitor{}, p
	}
	// A login proxy may send a token of ours, or pass on one of its own, in which case the cookie still applies.
	sent := bearer(r.Header.Get("Authorization"))
	proxied := strings.HasPrefix(sent, tokenPrefix)
	if proxied {
		token = sent
	}
	v, err := a.identify(r.Context(), r.RemoteAddr, token, proxied)
	if err != nil {
		return v, a.fail(r.Context(), err)
	}
	v.External = v.External || proxied
	return v, nil
}

// identify finds the visitor whose token it is. One that is named has to be right, also where none is needed.
func (a *API) identify(ctx context.Context, addr, token string, named bool) (v Visitor, err error) {
	if v, ok := ctx.Value(visitorKey{}).(Visitor); ok {
		return v, nil
	}
	if token == "" && (a.needed.Load() || !a.cfg.Open) {
		return v, errUnauthorized // without a question to the database: that is no wrong token
	}
	hash := hashToken(token)
	if token != "" && a.throttle.refuses(addr, hash) {
		return v, errTooMany
	}
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	var needed bool
	err = a.db.QueryRow(ctx, identifySQL, hash[:]).Scan(&v.Name, &v.Scopes, &needed)
	switch {
	case err != nil:
		return v, err
	case v.Name != "":
		a.throttle.right(hash)
		if v.May(ScopeOperate) {
			v.Scopes = allScopes
		}
		return v, nil
	case needed || !a.cfg.Open || named:
		a.needed.Store(needed)
		if token != "" {
			a.throttle.wrong(addr)
		}
		return v, errUnauthorized
	}
	return Visitor{Name: anonymous, Scopes: allScopes}, nil
}

const (
	failuresAtOnce = 20
	failureEvery   = time.Second
	strangers      = 10_000 // addresses to remember, at most
)

// throttle limits how many wrong tokens of one address reach the database. It lets a token pass that was right before:
// behind a proxy all visitors have one address.
type throttle struct {
	mu       sync.Mutex
	failures map[netip.Prefix]*rate.Limiter
	known    map[[32]byte]bool // hashes of tokens that were right
}

// refuses reports whether addr has failed too often to be asked again so soon.
func (t *throttle) refuses(addr string, hash [32]byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.failures[network(addr)]
	return l != nil && l.Tokens() < 1 && !t.known[hash]
}

// right notes that a token was.
func (t *throttle) right(hash [32]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known[hash] = true
}

// wrong notes that addr had a wrong token.
func (t *throttle) wrong(addr string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.failures) >= strangers {
		clear(t.failures)
	}
	from := network(addr)
	if t.failures[from] == nil {
		t.failures[from] = rate.NewLimiter(rate.Every(failureEvery), failuresAtOnce)
	}
	t.failures[from].Allow()
}

// network is what one person has: an IPv4 address, or the first half of an IPv6 address. The zero Prefix is all others.
func network(addr string) netip.Prefix {
	a, _ := netip.ParseAddrPort(addr)
	ip := a.Addr().Unmap()
	p, _ := ip.Prefix(min(ip.BitLen(), 64))
	return p
}

// The scopes of a token.
const (
	ScopeProduce = "produce" // make jobs, and cancel them
	ScopeRead    = "read"    // see jobs and dead letters
	ScopeOperate = "operate" // everything, including payloads and changes to dead letters
)

var allScopes = []string{ScopeProduce, ScopeRead, ScopeOperate}

// Token is what is known of a token: never the token itself.
type Token struct {
	Name      string     `json:"name"`
	Scopes    []string   `json:"scopes"`
	CreatedAt time.Time  `json:"created_at"`
	ExpiresAt *time.Time `json:"expires_at,omitempty"`
	RevokedAt *time.Time `json:"revoked_at,omitempty"`
}

// Why a token is not made or revoked.
var (
	ErrTokenExists  = errors.New("api: a token of that name exists: a revoked one keeps its name")
	ErrNoToken      = errors.New("api: no active token of that name")
	ErrTokenRefused = errors.New("api: a name is 1 to 64 letters, digits, dots, dashes and underscores; scopes are produce, read and operate")
)

const tokenPrefix = "jetbox_"

const createTokenSQL = `
INSERT INTO jetbox.api_token (name, hash, scopes, expires_at)
VALUES ($1, $2, $3, clock_timestamp() + $4::interval)`

// CreateToken makes a token and returns it, for use once tx has committed. A zero lifetime never ends.
func CreateToken(ctx context.Context, tx pgx.Tx, name string, scopes []string, lifetime time.Duration) (string, error) {
	secret := tokenPrefix + strings.ToLower(rand.Text()+rand.Text())
	var expires *time.Duration
	if lifetime > 0 {
		expires = &lifetime
	}
	hash := hashToken(secret)
	_, err := tx.Exec(ctx, createTokenSQL, name, hash[:], scopes, expires)
	switch code := database.Code(err); {
	case code == "23505":
		return "", ErrTokenExists
	case code == "23514":
		return "", ErrTokenRefused
	case err != nil:
		return "", fmt.Errorf("api: create token: %w", err)
	}
	return secret, nil
}

const listTokensSQL = `SELECT name, scopes, created_at, expires_at, revoked_at FROM jetbox.api_token ORDER BY name`

// ListTokens returns all tokens, the revoked ones too.
func ListTokens(ctx context.Context, db *pgx.Conn) ([]Token, error) {
	return database.Collect[Token](ctx, db, "api: list tokens", listTokensSQL)
}

const revokeTokenSQL = `
UPDATE jetbox.api_token SET revoked_at = clock_timestamp() WHERE name = $1 AND revoked_at IS NULL`

// RevokeToken ends a token; the next request with it is refused.
func RevokeToken(ctx context.Context, tx pgx.Tx, name string) error {
	tag, err := tx.Exec(ctx, revokeTokenSQL, name)
	if err != nil {
		return fmt.Errorf("api: revoke token: %w", err)
	}
	if tag.RowsAffected() == 0 {
		return ErrNoToken
	}
	return nil
}

const anyTokenSQL = `SELECT EXISTS (SELECT FROM jetbox.api_token)`

// HasTokens reports whether a token was ever made: from then on every request needs one, also when all are revoked.
func HasTokens(ctx context.Context, db *pgx.Conn) (has bool, err error) {
	if err := db.QueryRow(ctx, anyTokenSQL).Scan(&has); err != nil {
		return false, fmt.Errorf("api: look for tokens: %w", err)
	}
	return has, nil
}

// hashToken needs no salt and no stretching: a token is 256 random bits.
func hashToken(secret string) [sha256.Size]byte { return sha256.Sum256([]byte(secret)) }
