package proxy

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"
)

// LoseCommit breaks the connection that sends the next COMMIT, either before the server receives it or before the
// client receives the reply.
func (p *Proxy) LoseCommit(d Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.losing[d]++
}

// KeepCommits cancels pending LoseCommit requests, and returns how many COMMITs have been lost so far.
func (p *Proxy) KeepCommits() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.losing = [2]int{}
	return p.lost
}

// Transactions returns how many Postgres transactions have ended on the proxy's connections, including implicit ones.
func (p *Proxy) Transactions() int { return int(p.transactions.Load()) }

// transactionEnd is the message with which Postgres reports that a session is idle and outside of a transaction.
var transactionEnd = encode(&pgproto3.ReadyForQuery{TxStatus: 'I'})

// keeps reports whether the data b is forwarded. It returns false if b is a COMMIT, or the reply to a COMMIT, that must be
// dropped. The caller must hold mu.
func (p *Proxy) keeps(l *link, d Direction, b []byte) bool {
	if d == ToClient || !IsCommit(b) {
		return d == ToServer || !l.deaf
	}
	for way, n := range p.losing {
		if n > 0 {
			p.losing[way]--
			p.lost++
			l.deaf = true
			return Direction(way) == ToClient
		}
	}
	return true
}

// IsCommit reports whether the bytes b, written by a client, commit a transaction.
func IsCommit(b []byte) bool {
	return slices.ContainsFunc(commitEnds, func(end []byte) bool { return bytes.HasSuffix(b, end) })
}

// commitEnds are the two ways in which pgx sends a COMMIT: as a simple query, or as the last prepared statement of a
// batch.
var commitEnds = [][]byte{
	encode(&pgproto3.Query{String: "commit"}),
	encode(&pgproto3.Bind{PreparedStatement: fmt.Sprintf("stmtcache_%.24x", sha256.Sum256([]byte("COMMIT")))},
		&pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{}),
}

func encode(messages ...pgproto3.Message) (b []byte) {
	for _, m := range messages {
		b, _ = m.Encode(b) // fails only for oversized messages
	}
	return b
}
