package api

import (
	"bytes"
	"cmp"
	stdjson "encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/danielgtaylor/huma/v2"
	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
)

// maxDepth is how deep a payload may nest, as the outbox has it. The body that holds it is one level more.
const maxDepth = 5000

// decode reads the JSON object of a body, strictly: nothing is read twice, guessed or dropped.
func decode[T any](body []byte) (v T, err error) {
	if err := checkJSON(body); err != nil {
		return v, err
	}
	if !bytes.HasPrefix(bytes.TrimSpace(body), []byte("{")) {
		return v, badJSON("", "the body is not a JSON object")
	}
	err = json.Unmarshal(body, &v, json.RejectUnknownMembers(true), json.WithUnmarshalers(json.UnmarshalFunc(readTime)),
		jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true)) // there are none
	wrong, isWrong := errors.AsType[*json.SemanticError](err)
	switch {
	case errors.Is(err, json.ErrUnknownName):
		return v, badJSON(string(wrong.JSONPointer.Parent()), unknown(wrong.JSONPointer.LastToken())+"; known are "+membersOf(wrong.GoType))
	case isWrong:
		want := wrong.GoType
		if want != nil && want.Kind() == reflect.Pointer {
			want = want.Elem()
		}
		return v, badJSON(short(wrong.JSONPointer), "is not "+cmp.Or(typeNames[want], "of the right type"))
	}
	return v, err
}

// readTime also takes a time as Postgres prints it.
func readTime(text []byte, t *time.Time) (err error) {
	var typedIn string
	if err := stdjson.Unmarshal(text, &typedIn); err != nil {
		return err
	}
	*t, err = typed.Time(typedIn, nil)
	return err
}

// typeNames say what a member has to be.
var typeNames = map[reflect.Type]string{
	reflect.TypeFor[string]():    "a string",
	reflect.TypeFor[bool]():      "true or false",
	reflect.TypeFor[int]():       "a whole number",
	reflect.TypeFor[float64]():   "a number",
	reflect.TypeFor[uuid.UUID](): "a UUID",
	reflect.TypeFor[time.Time](): "a time with its zone, such as 2026-11-22T10:00:00Z",
	reflect.TypeFor[span]():      "a duration such as 30s or 5m",
	reflect.TypeFor[headers]():   "an object of strings",
}

func membersOf(t reflect.Type) string {
	var names []string
	for _, f := range reflect.VisibleFields(t) {
		if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// span is a duration such as 30s.
type span time.Duration

func (s *span) UnmarshalText(text []byte) error {
	d, err := typed.Duration(string(text))
	if err == nil && d < 0 {
		err = errors.New("it is negative")
	}
	*s = span(d)
	return err
}

// headers are an object of strings, none of them null.
type headers map[string]string

func (h *headers) UnmarshalJSON(text []byte) error {
	var list map[string]*string
	if err := stdjson.Unmarshal(text, &list); err != nil || slices.Contains(slices.Collect(maps.Values(list)), nil) {
		return errors.Join(err, errors.New("a header is no string"))
	}
	return stdjson.Unmarshal(text, (*map[string]string)(h))
}

// value is any JSON, kept byte for byte. It is a part of the body, because a copy could take 64 MiB.
type value []byte

// UnmarshalJSONFrom keeps what dec reads: json.Unmarshal gives it the body itself.
func (v *value) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	text, err := dec.ReadValue()
	*v = value(text)
	return err
}

// Schema allows anything.
func (value) Schema(huma.Registry) *huma.Schema { return &huma.Schema{} }

func badJSON(pointer, detail string) *Problem {
	return problem(http.StatusBadRequest, "invalid_json", "the body is not what this operation takes").at(pointer, detail)
}

// checkJSON refuses what parsers disagree about, such as names that come twice, text after the end, and great depth.
func checkJSON(body []byte) error {
	if !utf8.Valid(body) || bytes.HasPrefix(body, []byte("\xef\xbb\xbf")) {
		return badJSON("", "is not UTF-8, or begins with a byte order mark")
	}
	// A bytes.Buffer is not copied. An escape may be half a character.
	dec := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))
	n := names{seed: maphash.MakeSeed()}
	for {
		err := n.read(dec)
		wrong, _ := errors.AsType[*jsontext.SyntacticError](err)
		switch {
		case errors.Is(err, jsontext.ErrDuplicateName):
			return badJSON(short(dec.StackPointer()), "has a member twice")
		case wrong != nil:
			return badJSON(short(wrong.JSONPointer), malformed(body, wrong.ByteOffset))
		case err != nil:
			return badJSON("", malformed(body, int64(len(body))))
		case dec.StackDepth() > maxDepth+1:
			return badJSON("", fmt.Sprintf("nests deeper than %d levels", maxDepth))
		case dec.StackDepth() > 0:
			continue
		}
		if _, err := dec.ReadToken(); !errors.Is(err, io.EOF) {
			return badJSON("", "text follows the JSON value")
		}
		return nil
	}
}

// names finds names that come twice in an object. It keeps a hash of each, which takes 8 bytes. The decoder could do the
// same, and takes ten times the size of a body with millions of names.
type names struct {
	seed   maphash.Seed
	hashes []uint64 // of the objects that are open, one after another
	begin  []int    // where the hashes of each begin
	text   []byte   // a name without its escapes
}

// read reads a name or another token.
func (n *names) read(dec *jsontext.Decoder) error {
	kind, length := dec.StackIndex(dec.StackDepth())
	if kind == '{' && length%2 == 0 && dec.PeekKind() == '"' {
		name, err := dec.ReadValue()
		if err != nil {
			return err
		}
		n.text, _ = jsontext.AppendUnquote(n.text[:0], name) // half a surrogate pair becomes U+FFFD
		if len(n.hashes) == cap(n.hashes) {
			n.hashes = slices.Grow(n.hashes, cap(n.hashes)+16) // append itself would copy more often, and leave the copies behind
		}
		n.hashes = append(n.hashes, maphash.Bytes(n.seed, n.text))
		return nil
	}
	token, err := dec.ReadToken()
	switch {
	case err != nil:
	case token.Kind() == '{':
		n.begin = append(n.begin, len(n.hashes))
	case token.Kind() == '}':
		last := len(n.begin) - 1
		own := n.hashes[n.begin[last]:]
		n.hashes, n.begin = n.hashes[:n.begin[last]], n.begin[:last]
		slices.Sort(own)
		if len(slices.Compact(own)) < len(own) {
			return jsontext.ErrDuplicateName
		}
	}
	return err
}

func short(p jsontext.Pointer) string { return string(p[:min(len(p), 200)]) }
