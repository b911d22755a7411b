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

// owner returns the name of the token that authenticated the request.
func owner(ctx context.Context) string {
	return visitor(ctx).Name
}

// visitor returns the client of a request that has passed authorize.
func visitor(ctx context.Context) Visitor {
	v, _ := ctx.Value(visitorKey{}).(Visitor)
	return v
}

// authorize is a middleware that rejects requests whose token lacks the operation's scope.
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
	next(huma.WithValue(c, visitorKey{}, v))
}

// bearer returns the bearer token in an Authorization header, or "" if there is none.
func bearer(authorization string) string {
	kind, secret, _ := strings.Cut(authorization, " ")
	if !strings.EqualFold(kind, "bearer") {
		return ""
	}
	return secret
}

// identifySQL looks a token up by its hash, which avoids timing attacks, and reports whether any token exists.
const identifySQL = `
SELECT coalesce(t.name, ''), coalesce(t.scopes, '{}'), EXISTS (SELECT FROM jetbox.api_token)
FROM (SELECT) one
LEFT JOIN jetbox.api_token t ON t.hash = $1 AND t.revoked_at IS NULL
	AND (t.expires_at IS NULL OR t.expires_at > clock_timestamp())`

var (
	errUnauthorized = problem(http.StatusUnauthorized, "unauthorized", "the token is missing or invalid: send \"Authorization: Bearer "+
		"<token>\" (create one with jetbox token create)")
	errTooMany      = problem(http.StatusTooManyRequests, "too_many_failures", "too many invalid tokens were sent from this address: retry in a second")
	errNotPermitted = problem(http.StatusForbidden, "forbidden", "the user does not have permission for this operation")
	errForbidden    = problem(http.StatusForbidden, "forbidden", "the token does not have the scope that this operation requires")
)

// anonymous is the visitor's name while authentication is not required.
const anonymous = "anonymous"

// Visitor is the sender of a request.
type Visitor struct {
	Name   string // the name of the token, or "anonymous"
	Scopes []string
	// External means that an application or a proxy has authenticated the visitor. Such a visitor cannot log out of the
	// dashboard.
	External bool
}

type visitorKey struct{}

// WithVisitor returns a context that authenticates a request as v, without a token.
func WithVisitor(ctx context.Context, v Visitor) context.Context {
	return context.WithValue(ctx, visitorKey{}, v)
}

// May reports whether v has the given scope.
func (v Visitor) May(scope string) bool { return slices.Contains(v.Scopes, scope) }

// Anonymous reports whether v was admitted without a token.
func (v Visitor) Anonymous() bool { return v.Name == anonymous }

// Admit authenticates r for pages that are served next to the API, such as the dashboard. The token may be empty, and a bearer token
// in r takes precedence over it. While authentication is not required, an invalid token is ignored, because a browser also sends the
// cookies of other jetbox instances on the same machine. The error is always a *Problem.
func (a *API) Admit(r *http.Request, token string) (Visitor, error) {
	if p := a.checkSite(r); p != nil {
		return Visitor{}, p
	}
	// An authenticating proxy may send a jetbox token in the Authorization header. If the header contains the proxy's own token
	// instead, the token from the cookie is used.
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

// identify returns the visitor that token belongs to. If named is true, the client sent the token explicitly, and it must be valid
// even if authentication is not required.
func (a *API) identify(ctx context.Context, addr, token string, named bool) (v Visitor, err error) {
	if v, ok := ctx.Value(visitorKey{}).(Visitor); ok {
		return v, nil
	}
	if token == "" && (a.needed.Load() || !a.cfg.Open) {
		// This rejection needs no database query, so it does not count toward the limit on failed attempts.
		return v, errUnauthorized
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
	strangers      = 10_000 // the maximum number of addresses that are tracked
)

// throttle rate-limits failed authentication attempts per address, to protect the database. A token that was valid before is never
// throttled, because all clients behind a proxy share one address.
type throttle struct {
	mu       sync.Mutex
	failures map[netip.Prefix]*rate.Limiter
	known    map[[32]byte]bool // the hashes of tokens that have been valid
}

// refuses reports whether a request must be rejected because addr has exceeded its rate limit.
func (t *throttle) refuses(addr string, hash [32]byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.failures[network(addr)]
	return l != nil && l.Tokens() < 1 && !t.known[hash]
}

// right records that the token with this hash is valid.
func (t *throttle) right(hash [32]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known[hash] = true
}

// wrong records a failed attempt from addr.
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

// network returns the prefix that identifies a client: a whole IPv4 address, or the /64 of an IPv6 address. It returns the zero
// Prefix if addr cannot be parsed.
func network(addr string) netip.Prefix {
	a, _ := netip.ParseAddrPort(addr)
	ip := a.Addr().Unmap()
	p, _ := ip.Prefix(min(ip.BitLen(), 64))
	return p
}

// The scopes of a token.
const (
	ScopeProduce = "produce" // create and cancel jobs
	ScopeRead    = "read"    // view jobs and dead letters
	ScopeOperate = "operate" // everything, including payloads and changes to dead letters
)

var allScopes = []string{ScopeProduce, ScopeRead, ScopeOperate}

// Token describes an API token. It never contains the secret.
type Token struct {
	Name      string     `json:"name"`
	Scopes    []string   `json:"scopes"`
	CreatedAt time.Time  `json:"created_at"`
	ExpiresAt *time.Time `json:"expires_at,omitempty"`
	RevokedAt *time.Time `json:"revoked_at,omitempty"`
}

// Errors that CreateToken and RevokeToken return.
var (
	ErrTokenExists  = errors.New("api: a token with this name already exists (the names of revoked tokens cannot be reused)")
	ErrNoToken      = errors.New("api: there is no active token with this name")
	ErrTokenRefused = errors.New("api: invalid token name or scope: a name is 1 to 64 letters, digits, dots, dashes and underscores, and " +
		"the scopes are produce, read and operate")
)

const tokenPrefix = "jetbox_"

const createTokenSQL = `
INSERT INTO jetbox.api_token (name, hash, scopes, expires_at)
VALUES ($1, $2, $3, clock_timestamp() + $4::interval)`

// CreateToken creates a token and returns its secret, which is valid once tx has committed. If lifetime is zero, the token never
// expires.
func CreateToken(ctx context.Context, tx pgx.Tx, name string, scopes []string, lifetime time.Duration) (string, error) {
	secret := tokenPrefix + strings.ToLower(rand.Text()+rand.Text())
	hash := hashToken(secret)
	_, err := tx.Exec(ctx, createTokenSQL, name, hash[:], scopes, database.Nullable(max(0, lifetime)))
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

// ListTokens returns all tokens, including revoked ones.
func ListTokens(ctx context.Context, db *pgx.Conn) ([]Token, error) {
	return database.Collect[Token](ctx, db, "api: list tokens", listTokensSQL)
}

const revokeTokenSQL = `
UPDATE jetbox.api_token SET revoked_at = clock_timestamp() WHERE name = $1 AND revoked_at IS NULL`

// RevokeToken revokes a token. It takes effect with the next request.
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

// HasTokens reports whether a token was ever created. If so, every request requires a token, even if all tokens have been revoked.
func HasTokens(ctx context.Context, db *pgx.Conn) (has bool, err error) {
	if err := db.QueryRow(ctx, anyTokenSQL).Scan(&has); err != nil {
		return false, fmt.Errorf("api: check for tokens: %w", err)
	}
	return has, nil
}

// hashToken hashes a token. It needs no salt or key stretching, because a token has 256 random bits.
func hashToken(secret string) [sha256.Size]byte { return sha256.Sum256([]byte(secret)) }
