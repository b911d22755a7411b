package config

import (
	"bytes"
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
	"github.com/jetboxhq/jetbox/internal/words"
)

// decoder fills a struct from YAML. The library's own one names no column for a mistake, and not what was meant.
type decoder struct {
	file string
	text []byte
	errs []error

	aliases int // that were followed
}

func parse(file string, text []byte) (File, error) {
	d := &decoder{file: file, text: text}
	var f File
	if root := d.document(); root != nil {
		d.decode(root, reflect.ValueOf(&f).Elem())
	}
	if len(d.errs) == 0 {
		d.errs = f.check(file)
	}
	return f, errors.Join(d.errs...)
}

// document returns what the only document of the file holds, nil where that is nothing.
func (d *decoder) document() *yaml.Node {
	var first, second yaml.Node
	loader, err := yaml.NewLoader(bytes.NewReader(d.text))
	if err == nil {
		err = loader.Load(&first)
	}
	if err != nil {
		d.syntax(err)
		return nil
	}
	if err := loader.Load(&second); err != nil {
		d.syntax(err)
	} else if second.Content[0].ShortTag() != "!!null" { // else a line of dashes ends the file
		d.fail(&second, "found a second YAML document: the file must contain only one")
	}
	return first.Content[0]
}

// syntax notes what is no YAML. The end of the text is no mistake.
func (d *decoder) syntax(err error) {
	e, ok := errors.AsType[*yaml.LoadError](err)
	switch {
	case errors.Is(err, io.EOF):
	case ok && e.Mark.Line > 0:
		d.errs = append(d.errs, fmt.Errorf("%s:%d:%d: %s", d.file, e.Mark.Line, e.Mark.Column, d.cause(e)))
	default:
		d.errs = append(d.errs, fmt.Errorf("%s: %w", d.file, err))
	}
}

// special finds a value that begins as no text can without quotes.
var special = regexp.MustCompile("[:\\[{,-]\\s*([*&@%`])")

// unfinished is the cause if the YAML ends too early, for example because only a part of the file was copied.
const unfinished = "the file ends before a bracket, a quote or a key is complete"

var ends = regexp.MustCompile(`end of stream|expected (node content|'[,:]')`)

// cause is what a person did where the library only says what it did not expect.
func (d *decoder) cause(e *yaml.LoadError) string {
	lines := strings.Split(strings.ReplaceAll(string(d.text), "\r\n", "\n"), "\n")
	if e.Mark.Line > len(lines) {
		return unfinished
	}
	line := lines[e.Mark.Line-1]
	if rest := append([]string{line[min(e.Mark.Column, len(line)):]}, lines[e.Mark.Line:]...); strings.TrimSpace(strings.Join(rest, "")) == "" && ends.MatchString(e.Message) {
		return unfinished
	}
	begin := strings.TrimLeft(line, " ")
	until := line[:min(e.Mark.Column, len(line))]
	switch m := special.FindStringSubmatch(until); {
	case strings.HasPrefix(begin, "\t"):
		return "found a tab: indent with spaces"
	case m != nil:
		return fmt.Sprintf(`a value that begins with %s must be in quotes, such as "*/5 * * * *", "@daily" or "*.email"`, m[1])
	case !strings.Contains(strings.TrimLeft(until[:max(0, len(until)-1)], " "), " "): // it is about where the line begins
		return cmp.Or(misaligned(lines[:e.Mark.Line]), e.Message)
	case strings.Contains(e.Message, "mapping values"):
		return "a value that contains a colon followed by a space must be in quotes"
	}
	return e.Message
}

func (d *decoder) fail(n *yaml.Node, format string, args ...any) {
	d.errs = append(d.errs, fmt.Errorf("%s: %s", d.place(n), fmt.Sprintf(format, args...)))
}

func (d *decoder) place(n *yaml.Node) string {
	return fmt.Sprintf("%s:%d:%d", d.file, n.Line, n.Column)
}

// maxAliases is how many there may be. Aliases of aliases could make a small file as large as memory.
const maxAliases = 1000

func (d *decoder) decode(n *yaml.Node, dst reflect.Value) {
	switch {
	case n.Kind == yaml.AliasNode:
		if d.aliases++; d.aliases > maxAliases {
			if d.aliases == maxAliases+1 {
				d.fail(n, "the file has more than %d aliases, or an alias that refers to itself: replace the alias with its value", maxAliases)
			}
			return
		}
		d.decode(n.Alias, dst)
	case n.ShortTag() == "!!null":
		// A key without a value is a key left out.
	case dst.Kind() == reflect.Struct:
		d.mapping(n, dst)
	case dst.Kind() == reflect.Map:
		d.table(n, dst)
	case dst.Kind() == reflect.Slice:
		d.sequence(n, dst)
	default:
		d.scalar(n, dst)
	}
}

func (d *decoder) mapping(n *yaml.Node, dst reflect.Value) {
	if n.Kind != yaml.MappingNode {
		d.fail(n, "expected a mapping with these keys: %s", strings.Join(keys(dst.Type()), ", "))
		return
	}
	d.checkTwice(n)
	for pair := range slices.Chunk(d.merged(n), 2) {
		key, value := pair[0], pair[1]
		if dst.Type() == reflect.TypeFor[File]() && strings.HasPrefix(key.Value, "x-") { // as in a compose file: for aliases
			continue
		}
		field, ok := fieldOf(dst.Type(), key.Value)
		if !ok && strings.ContainsRune(key.Value, '\u00a0') {
			d.fail(key, "%q contains a non-breaking space: replace it with a regular space", key.Value)
			continue
		}
		if !ok {
			d.fail(key, "unknown key %q%s", key.Value, hint(key.Value, dst.Type()))
			continue
		}
		target := dst.FieldByIndex(field.Index)
		d.decode(value, target)
		if target.Kind() == reflect.String {
			target.SetString(typed.Trim(target.String()))
		}
		if words := strings.Fields(field.Tag.Get("words")); len(words) > 0 && target.String() != "" {
			d.word(value, target, words)
		}
	}
}

// word has dst be one of words, however that is written.
func (d *decoder) word(n *yaml.Node, dst reflect.Value, words []string) {
	i := slices.IndexFunc(words, func(w string) bool { return strings.EqualFold(w, dst.String()) })
	if i < 0 {
		list := strings.Replace(strings.Join(words, " or "), " or ", ", ", len(words)-2)
		d.fail(n, "%q is not %s", dst.String(), list) // such as a, b or c
		return
	}
	dst.SetString(words[i])
}

// merged returns the keys and values of a mapping, and after them those that << adds: of keys that it has itself, its own count.
func (d *decoder) merged(n *yaml.Node) (pairs []*yaml.Node) {
	var more []*yaml.Node
	for pair := range slices.Chunk(n.Content, 2) {
		if pair[0].ShortTag() == "!!merge" {
			more = append(more, pair[1])
		} else {
			pairs = append(pairs, pair...)
		}
	}
	for len(more) > 0 {
		from := more[0]
		more = more[1:]
		switch {
		case from.Kind == yaml.AliasNode && d.aliases < maxAliases:
			d.aliases++
			more = append([]*yaml.Node{from.Alias}, more...)
		case from.Kind == yaml.SequenceNode:
			more = append(slices.Clone(from.Content), more...)
		case from.Kind == yaml.MappingNode:
			for pair := range slices.Chunk(d.merged(from), 2) {
				if !slices.ContainsFunc(pairs, func(k *yaml.Node) bool { return k.Value == pair[0].Value }) {
					pairs = append(pairs, pair...)
				}
			}
		default:
			d.fail(from, "<< requires an alias of a mapping, such as *defaults")
		}
	}
	return pairs
}

// table fills a map whose keys the file is free to choose.
func (d *decoder) table(n *yaml.Node, dst reflect.Value) {
	if n.Kind != yaml.MappingNode {
		d.fail(n, "expected a mapping of keys to values")
		return
	}
	dst.Set(reflect.MakeMap(dst.Type()))
	d.checkTwice(n)
	for pair := range slices.Chunk(d.merged(n), 2) {
		v := reflect.New(dst.Type().Elem()).Elem()
		d.decode(pair[1], v)
		dst.SetMapIndex(reflect.ValueOf(pair[0].Value), v)
	}
}

func (d *decoder) checkTwice(mapping *yaml.Node) {
	seen := map[string]bool{}
	for pair := range slices.Chunk(mapping.Content, 2) {
		if key := pair[0]; seen[key.Value] {
			d.fail(key, "duplicate key %q: remove one", key.Value)
		}
		seen[pair[0].Value] = true
	}
}

func (d *decoder) sequence(n *yaml.Node, dst reflect.Value) {
	if n.Kind != yaml.SequenceNode {
		d.fail(n, "expected a list: start each entry with a dash")
		return
	}
	dst.Set(reflect.MakeSlice(dst.Type(), 0, len(n.Content))) // an empty list is not a key left out
	for _, item := range n.Content {
		v := reflect.New(dst.Type().Elem()).Elem()
		if l, ok := v.Addr().Interface().(interface{ foundAt(place string) }); ok {
			l.foundAt(d.place(slices.Concat(item.Content, []*yaml.Node{item})[0])) // the first key, if there is one
		}
		d.decode(item, v)
		dst.Set(reflect.Append(dst, v))
	}
}

func (d *decoder) scalar(n *yaml.Node, dst reflect.Value) {
	if n.Kind != yaml.ScalarNode {
		d.fail(n, "expected a single value: write JSON in quotes, such as '{\"days\": 1}'")
		return
	}
	text := n.Value
	if text == "" && n.Style&(yaml.FoldedStyle|yaml.LiteralStyle) != 0 {
		d.fail(n, "a value that consists of just > or | must be quoted")
		return
	}
	if why := mangled(text); why != "" {
		d.fail(n, "%s", why)
		return
	}
	if u, ok := dst.Addr().Interface().(encoding.TextUnmarshaler); ok {
		if err := u.UnmarshalText([]byte(text)); err != nil {
			d.fail(n, "%s", err)
		}
		return
	}
	switch dst.Kind() {
	case reflect.String:
		dst.SetString(text)
	case reflect.Bool:
		v, err := typed.Bool(text)
		if err != nil {
			d.fail(n, "%s", err)
		}
		dst.SetBool(v)
	default:
		v, err := typed.Int(text)
		if err == nil && dst.OverflowInt(v) {
			err = fmt.Errorf("%q is too large", text)
		}
		if err != nil {
			d.fail(n, "%s", err)
		}
		dst.SetInt(v)
	}
}

func fieldOf(t reflect.Type, key string) (field reflect.StructField, ok bool) {
	for field := range t.Fields() {
		if field.Tag.Get("yaml") == key && key != "" {
			return field, true
		}
	}
	return field, false
}

// keys are those to write today.
func keys(t reflect.Type) []string {
	var names []string
	for field := range t.Fields() {
		if name := field.Tag.Get("yaml"); name != "" && field.Tag.Get("deprecated") == "" {
			names = append(names, name)
		}
	}
	return names
}

// hint says which key of t may be meant by word, or to which sections of t word belongs.
func hint(word string, t reflect.Type) string {
	if near := words.Nearest(word, keys(t)); near != "" {
		return fmt.Sprintf(", did you mean %q?", near)
	}
	var below []string
	for field := range t.Fields() {
		if field.Type.Kind() == reflect.Struct {
			if _, ok := fieldOf(field.Type, word); ok {
				below = append(below, field.Tag.Get("yaml"))
			}
		}
	}
	if len(below) > 0 {
		return fmt.Sprintf(": it belongs in the section %s, so indent it there", strings.Join(below, " or "))
	}
	return "; known here: " + strings.Join(keys(t), ", ")
}
