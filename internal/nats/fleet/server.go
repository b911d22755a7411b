package fleet

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/host/datadir"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// startServer starts a server and returns it with its address.
func startServer(cfg Config) (*natsserver.Disposable, address, error) {
	dir, err := datadir.Open(cfg.Dir)
	if err != nil {
		return nil, address{}, err
	}
	token, saveToken, err := loadToken(filepath.Join(dir, "nats.token"))
	if err != nil {
		return nil, address{}, err
	}
	own := address{Owner: cfg.Owner, Token: token}
	port, tune := 0, []func(*server.Options){func(o *server.Options) { o.CustomClientAuthentication = logins{token} }}
	host := cfg.Advertise
	if host != "" && net.ParseIP(host) == nil {
		if host, port, err = hostAndPort(cfg.Advertise); err != nil {
			return nil, address{}, err
		}
	}
	var settings *tls.Config
	if settings, own.Certificate, err = newCertificate(cmp.Or(host, "localhost")); err != nil {
		return nil, address{}, err
	}
	tune = append(tune, func(o *server.Options) {
		// Even a server on the loopback interface offers TLS, for the connections that come through Postgres.
		o.TLSConfig, o.AllowNonTLS, o.TLSTimeout = settings, host == "", wait.MaxSilence.Seconds()
		if host != "" {
			o.Host, o.TLS = "0.0.0.0", true
		}
	})
	s, err := natsserver.StartDisposable(natsserver.DisposableConfig{Dir: dir, Port: port, Tune: tune, Restore: saveToken, Logger: cfg.Logger})
	if err != nil {
		return nil, address{}, err
	}
	own.URL = "nats://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(s.Port()))
	if host != "" {
		own.URL = "tls://" + net.JoinHostPort(host, strconv.Itoa(s.Port()))
	}
	return s, own, nil
}

var validToken = regexp.MustCompile(`^[[:graph:]]+$`)

// loadToken returns the token in file, or a new one if the file is missing or damaged. The returned function save writes
// the token to the file unless it is already there.
func loadToken(file string) (token string, save func() error, err error) {
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", nil, fmt.Errorf("read the NATS token: %w", err)
	}
	if token = strings.TrimSpace(string(text)); !validToken.MatchString(token) {
		token = rand.Text()
	}
	return token, func() error {
		if text, err := os.ReadFile(file); err == nil && string(text) == token {
			return nil
		}
		f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		_, err = f.WriteString(token)
		return errors.Join(err, f.Close())
	}, nil
}

// DialOwn connects the relay to the server of this process, whether it is the leader or not. It fails while the server's
// store cannot be written, which keeps the relay out of the leader election.
//
// It first discards a store that was filled from another database. The relay dials again whenever it has lost its
// connection to Postgres, so this also covers a database that is replaced while the process runs.
func (m *Member) DialOwn(name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error) {
	if err := m.server.Check(); err != nil {
		return nil, err
	}
	if err := m.claimStore(); err != nil {
		return nil, err
	}
	return m.loopback().dial(name, inboxPrefix, append(more[:len(more):len(more)], nats.NoReconnect())...)
}

// identitySQL identifies the history of a database. The installation changes when the schema is created again, and the
// lineage when the database is restored or a standby is promoted. The table's OID changes when a dump is restored into the same database.
const identitySQL = `SELECT coalesce((SELECT installation::text FROM jetbox.relay_lease), ''), jetbox.lineage(), 'jetbox.relay_lease'::regclass::oid::text`

func (m *Member) claimStore() error {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	var owner streams.Owner
	var lineage, table string
	m.spare.drop() // the spare connection may lead to a database that has been replaced
	err := m.spare.use(ctx, m.cfg, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, identitySQL).Scan(&owner.Installation, &lineage, &table)
	})
	if err != nil {
		return fmt.Errorf("check which database the embedded server's store belongs to: %w", err)
	}
	return m.server.Claim(natsserver.Owner{Database: owner.Installation + " " + lineage, Schema: table},
		func(metadata map[string]string) bool { return owner.Other(metadata) != "" })
}

// loopback returns the address at which this process reaches its own server.
func (m *Member) loopback() address {
	at := m.own
	at.Certificate = m.own.login().Certificate
	at.URL = "nats://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(m.server.Port()))
	return at
}

// CheckAdvertise returns an error if address is not a valid host and port.
func CheckAdvertise(address string) error {
	_, _, err := hostAndPort(address)
	return err
}

func hostAndPort(advertise string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(advertise)
	if err == nil {
		port, err = strconv.Atoi(text)
	}
	if err != nil || host == "" || port < 1 || port > 65535 {
		return "", 0, fmt.Errorf("%q is not a valid address: specify the host and port at which other machines can reach this one, "+
			"such as 10.0.0.5:4222", advertise)
	}
	return host, port, nil
}

// newCertificate generates a private key, which never leaves this process, and a self-signed certificate. The other
// members read the certificate from the database, so no certificate authority is needed.
func newCertificate(host string) (*tls.Config, string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, "", fmt.Errorf("create a certificate: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "jetbox"}, DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		// The certificate is valid for longer than any process runs.
		NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		IsCA: true, BasicConstraintsValid: true,
	}
	if ip := net.ParseIP(host); ip != nil {
		template.IPAddresses = append(template.IPAddresses, ip)
	} else {
		template.DNSNames = append(template.DNSNames, host)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, "", fmt.Errorf("create a certificate: %w", err)
	}
	settings := &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	return settings, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})), nil
}
