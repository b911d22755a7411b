package testenv

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"database/sql"
	"encoding/base64"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// speedUpLogins rehashes the password of the role in url with one SCRAM iteration instead of 4,096. A client repeats those
// iterations for every connection, and the tests open many thousands. Use it only on a server that the tests have started.
func speedUpLogins(ctx context.Context, url string) error {
	if slices.Contains(sql.Drivers(), "postgres") { // lib/pq refuses fewer than 1,000 iterations
		return nil
	}
	cfg, err := pgx.ParseConfig(url)
	if err != nil {
		return err
	}
	return execute(ctx, cfg, "ALTER ROLE CURRENT_USER PASSWORD '"+scramSecret(cfg.Password)+"'")
}

// scramSecret returns a SCRAM secret with an iteration count of 1, in the format of RFC 5803. It is computed here because the
// scram_iterations setting does not exist before PostgreSQL 16.
func scramSecret(password string) string {
	mac := func(key []byte, text string) []byte {
		h := hmac.New(sha256.New, key)
		h.Write([]byte(text))
		return h.Sum(nil)
	}
	salt, encode := unique(), base64.StdEncoding.EncodeToString
	salted := mac([]byte(password), salt+"\x00\x00\x00\x01")
	stored := sha256.Sum256(mac(salted, "Client Key"))
	return fmt.Sprintf("SCRAM-SHA-256$1:%s$%s:%s", encode([]byte(salt)), encode(stored[:]), encode(mac(salted, "Server Key")))
}
