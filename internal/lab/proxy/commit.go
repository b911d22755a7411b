package proxy

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"
)

// LoseCommit breaks the connection that sends the next COMMIT: before the server has it, or before its reply.
func (p *Proxy) LoseCommit(d Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.losing[d]++
}

// KeepCommits takes back what LoseCommit has asked for, and returns how many COMMITs were lost so far.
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

// keeps is false for a COMMIT, or its reply, that is to be lost. The caller holds mu.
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

// IsCommit reports whether b, as a client has written it, ends a transaction.
func IsCommit(b []byte) bool {
	return slices.ContainsFunc(commitEnds, func(end []byte) bool { return bytes.HasSuffix(b, end) })
}

// commitEnds are how pgx sends it: as a simple query of its own, or prepared, as the last of a batch.
var commitEnds = [][]byte{
	encode(&pgproto3.Query{String: "commit"}),
	encode(&pgproto3.Bind{PreparedStatement: fmt.Sprintf("stmtcache_%.24x", sha256.Sum256([]byte("COMMIT")))},
		&pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{}),
}

func encode(messages ...pgproto3.Message) (b []byte) {
	for _, m := range messages {
		b, _ = m.Encode(b) // none of them is too large
	}
	return b
}
