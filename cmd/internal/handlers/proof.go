package handlers

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
)

// proof shows an endpoint who calls: headers such as Authorization, and signatures. It never changes.
type proof struct {
	header http.Header
	keys   [][]byte // a request is signed with each
}

// newProof returns every mistake in header and secrets, and quotes none of them.
func newProof(header http.Header, secrets []string) (*proof, error) {
	p, errs := &proof{header: header}, []error{checkHeader(header)}
	for _, s := range secrets {
		key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(s, "whsec_"))
		if err != nil || len(key) == 0 {
			errs = append(errs, errors.New("sign_with: a secret is whsec_ and base64, such as openssl rand -base64 32 prints it; several have a space between them"))
		}
		p.keys = append(p.keys, key)
	}
	return p, errors.Join(errs...)
}

// wrapped matches base64 that was wrapped over several lines, after 64 characters as openssl does or after 76 as base64 does.
var wrapped = regexp.MustCompile(`(?m)(?:^|[ \t])(whsec_)?((?:(?:[A-Za-z0-9+/]{76}|[A-Za-z0-9+/]{64})\r?\n)+[A-Za-z0-9+/]+=*)(?:\s|$)`)

// SplitSecrets returns the signing secrets in text, which are separated by white space. It joins the lines of a secret that
// was wrapped. Without the prefix whsec_, such lines could also be separate secrets, so both interpretations are returned: a
// receiver accepts a request if any of its signatures is valid.
func SplitSecrets(text string) (secrets []string) {
	text = wrapped.ReplaceAllStringFunc(text, func(lines string) string {
		joined := " " + strings.Join(strings.Fields(lines), "") + " "
		if strings.Contains(lines, "whsec_") {
			return joined
		}
		return joined + lines
	})
	return strings.Fields(text)
}

func checkHeader(header http.Header) error {
	var errs []error
	for name, values := range header {
		switch {
		case !httpguts.ValidHeaderFieldName(name):
			errs = append(errs, fmt.Errorf("%q is not the name of a header", name))
		case ours(name):
			errs = append(errs, fmt.Errorf("header %s is set by jetbox: leave it out", name))
		case !httpguts.ValidHeaderFieldValue(strings.Join(values, "")):
			errs = append(errs, fmt.Errorf("header %s has a value that a header cannot have, such as a line break", name))
		}
	}
	return errors.Join(errs...)
}

func (p *proof) equal(q *proof) bool { return p == q || reflect.DeepEqual(p, q) }

// currentProof reads the files again. One that is just being written says nothing new.
func (h *HTTP) currentProof() *proof {
	if h.again != nil {
		header, secrets, err := h.again()
		if p, wrong := newProof(header, secrets); err == nil && wrong == nil {
			h.proof.Store(p)
		}
	}
	return h.proof.Load()
}

// sign adds the headers of Standard Webhooks (https://www.standardwebhooks.com). The receiver accepts a request if one of
// its signatures is right, so that it can change its secret at any time while the request has one for each.
func (p *proof) sign(header http.Header, id string, at time.Time, body []byte) {
	if len(p.keys) == 0 {
		return
	}
	seconds := strconv.FormatInt(at.Unix(), 10)
	signatures := make([]string, len(p.keys))
	for i, key := range p.keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + seconds + "."))
		mac.Write(body)
		signatures[i] = "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
	}
	header.Set("Webhook-Id", id)
	header.Set("Webhook-Timestamp", seconds)
	header.Set("Webhook-Signature", strings.Join(signatures, " "))
}
