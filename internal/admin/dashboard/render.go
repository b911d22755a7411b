package dashboard

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"html/template"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/words"
)

var (
	//go:embed pages
	pageFiles embed.FS
	//go:embed assets
	assetFiles embed.FS
)

// assets are the same for everybody, and their address changes with them.
func assets() http.Handler {
	files := http.FileServerFS(assetFiles)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=31536000, immutable")
		files.ServeHTTP(w, r)
	})
}

// edition stands for the content of the assets.
var edition = func() string {
	sum := sha256.New()
	files, _ := assetFiles.ReadDir("assets") // it is part of the binary
	for _, f := range files {
		text, _ := assetFiles.ReadFile("assets/" + f.Name())
		_, _ = sum.Write(text) // a hash takes everything
	}
	return hex.EncodeToString(sum.Sum(nil)[:6])
}()

var pages = template.Must(template.New("").Funcs(template.FuncMap{
	"number":  words.Number,
	"span":    words.Span,
	"count":   words.Count,
	"rate":    words.Rate,
	"counted": func(n int64) string { return words.Capped(n, holdups.DeadCap) }, // of subjects, too
	"states":  func() [][2]string { return listStates },
	"keys":    func(m map[string]int) []string { return slices.Sorted(maps.Keys(m)) },
	"age":     words.Age,
	"ago":     words.Ago,
	"clock":   clockOf,
	"utc":     utc,
	"there":   there,
	"stamp":   func(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) },
	"join":    strings.Join,
	"linked":  linked,
	"size":    func(list []holdup) int64 { return int64(len(list)) },
	"minute":  minuteOf,
	"long":    func(key string) bool { return len(key) > 48 }, // it may break anywhere
	"due":     words.In,
}).ParseFS(pageFiles, "pages/*.html"))

// frame is what all pages have around them.
type frame struct {
	Name, Title string
	Root        string // the way to the first page
	Edition     string
	Version     string
	Zone        string
	Now         time.Time // by the database's clock, where that is known
	Who         api.Visitor
	Did         string // what the visitor has just done
	Unknown     bool   // Postgres and NATS have not been polled yet
	Holdups     []holdup
	Dead        int64  // letters
	Query       string // of the search
	Data        any
}

// What the visitor may do: change what runs, cancel messages, and come in at all.

func (f frame) Operates() bool { return f.Who.May(api.ScopeOperate) }
func (f frame) Produces() bool { return f.Who.May(api.ScopeProduce) }
func (f frame) Known() bool    { return f.Who.Name != "" }

// Since is how long a time is past, by the database's clock.
func (f frame) Since(t time.Time) time.Duration { return max(0, f.Now.Sub(t)) }

func (d *Dashboard) render(v *visit, status int, a answer) {
	now := time.Now()
	root := cmp.Or(strings.Repeat("../", max(0, strings.Count(v.r.URL.Path, "/")-1)), "./") // a proxy may add a prefix
	f := frame{
		Name: a.name, Title: a.title, Root: root, Edition: edition, Version: d.cfg.Version,
		Zone: now.Format("MST"), Now: now, Who: v.who, Query: v.r.URL.Query().Get("q"), Data: a.data,
	}
	if f.Known() {
		f.Did = v.did()
		facts, _ := d.cfg.Facts.Facts(v.ctx()) // a page that needs the facts says what is wrong with them
		if f.Unknown = facts.At.IsZero(); !f.Unknown {
			f.Now, f.Dead, f.Holdups = facts.At, facts.Dead, findHoldups(facts)
		}
	}
	var page bytes.Buffer
	if err := pages.ExecuteTemplate(&page, a.name+".html", f); err != nil {
		d.log.LogAttrs(v.ctx(), slog.LevelError, "rendering a page failed", slog.String("page", a.name), slog.Any("error", err))
		http.Error(v.w, "this page could not be rendered: see the server's log", http.StatusInternalServerError)
		return
	}
	v.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	v.w.WriteHeader(status)
	_, _ = page.WriteTo(v.w) // the client has disconnected, so the error cannot be reported
}

// clockOf is a time by the server's clock. The script of the page puts it on the visitor's.
func clockOf(t time.Time) template.HTML {
	return template.HTML(fmt.Sprintf(`<time data-clock datetime="%s" title="%s">%s</time>`, t.UTC().Format(time.RFC3339Nano), utc(t), words.Clock(t)))
}

// minuteOf is clockOf without seconds.
func minuteOf(t time.Time) template.HTML {
	return template.HTML(fmt.Sprintf(`<time data-clock="min" datetime="%s">%s</time>`, t.UTC().Format(time.RFC3339Nano), t.Local().Format("15:04")))
}

// utc is what a time shows to those who point at it.
func utc(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// there is a time by the clocks of a zone, and empty where that is not known.
func there(t time.Time, zone string) string {
	at, err := time.LoadLocation(zone)
	if err != nil {
		return ""
	}
	return t.In(at).Format("2 Jan 15:04")
}
