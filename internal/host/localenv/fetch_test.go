package localenv

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFetch_StartsPostgresWhereNoneIsInstalled_AndOnceOnly(t *testing.T) {
	t.Parallel()
	f, mirror := fetching(t, installedArchive(t))
	for range 2 {
		p, err := f.start(t.Context(), filepath.Join(t.TempDir(), "data"), nil, []string{"fsync=off"})
		if err != nil {
			t.Fatal(err)
		}
		if got := query(t, p.URL(), `SELECT 'works'`); got != "works" {
			t.Errorf("the server says %q", got)
		}
		stop(t, p)
		mirror.Close() // the second start does without
	}
	onlyThere(t, f.build, f.build.name)
}

func TestFetch_TakesAnArchiveThatAPersonCopied(t *testing.T) {
	t.Parallel()
	archive := archiveOf(t, "postgresql-test", map[string]string{"bin/postgres": "#!/bin/sh\n"})
	f, mirror := fetching(t, archive)
	mirror.Close()
	_, err := f.start(t.Context(), t.TempDir(), nil, nil)
	if !errors.Is(err, ErrNoPostgres) {
		t.Fatalf("start offline = %v, want ErrNoPostgres", err)
	}
	for _, want := range []string{"DATABASE_URL", "JETBOX_POSTGRES_MIRROR", publisher + f.build.path(), f.build.cache, "connection refused"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%v\ndoes not mention %q", err, want)
		}
	}
	if err := os.WriteFile(f.build.copied(), archive, 0o600); err != nil {
		t.Fatal(err)
	}
	bin, err := f.build.fetch(t.Context(), os.Stderr)
	if err != nil || !exists(filepath.Join(bin, "postgres")) {
		t.Errorf("programs = %q, %v, want those of the copy", bin, err)
	}
}

func TestFetch_KeepsNothingOfAnArchiveThatIsWrong(t *testing.T) {
	t.Parallel()
	archive := archiveOf(t, "postgresql-test", map[string]string{"bin/postgres": "#!/bin/sh\n"})
	for name, served := range map[string]string{
		"another archive":  "something else",
		"cut off":          string(archive[:len(archive)/2]),
		"longer than said": string(archive) + "more",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, _ := fetching(t, []byte(served))
			f.build.sha256 = sum(archive)
			_, err := f.start(t.Context(), t.TempDir(), nil, nil)
			if err == nil || !strings.Contains(err.Error(), "its SHA-256 checksum is") {
				t.Errorf("start = %v, want a refusal", err)
			}
			onlyThere(t, f.build)
		})
	}
}

func TestFetch_WritesNothingOutsideOfItsDirectory(t *testing.T) {
	t.Parallel()
	f, _ := fetching(t, archiveOf(t, "..", map[string]string{"outside": "x"}))
	if _, err := f.start(t.Context(), t.TempDir(), nil, nil); err == nil {
		t.Errorf("start = %v, want a refusal", err)
	}
	onlyThere(t, f.build)
}

// fetching finds nothing on this machine, and archive on a mirror.
func fetching(t *testing.T, archive []byte) (finder, *httptest.Server) {
	t.Helper()
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/17.0/postgresql-test.tar.gz" {
			http.NotFound(w, r)
			return
		}
		_, _ = w.Write(archive) // a client that leaves fails its own test
	}))
	t.Cleanup(mirror.Close)
	cache, err := os.MkdirTemp("", "jetbox-cache-") // which the server's user can reach, unlike t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(cache) })
	b := build{"17.0", "postgresql-test", sum(archive), mirror.URL, cache}
	return finder{nowhere, []string{b.bin()}, b}, mirror
}

// onlyThere checks that the cache holds these names and nothing half written.
func onlyThere(t *testing.T, b build, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(b.cache)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if fmt.Sprint(names) != fmt.Sprint(want) {
		t.Errorf("the cache holds %v, want %v", names, want)
	}
}

// installedArchive has programs that are installed here, and links to their other files.
func installedArchive(t *testing.T) []byte {
	t.Helper()
	bin, err := everywhere().programs(t.Context(), "")
	if err != nil {
		t.Skip("PostgreSQL: ", err)
	}
	postgres, err := filepath.EvalSymlinks(filepath.Join(bin, "postgres"))
	if err != nil {
		t.Fatal(err)
	}
	bin = filepath.Dir(postgres)
	files := map[string]string{}
	for _, name := range []string{"postgres", "initdb"} {
		program, err := os.ReadFile(filepath.Join(bin, name))
		if err != nil {
			t.Fatal(err)
		}
		files["bin/"+name] = string(program)
	}
	links := []tar.Header{{Name: "lib", Linkname: filepath.Join(bin, "../lib")}, {Name: "share", Linkname: filepath.Join(bin, "../share")}}
	return archiveOf(t, "postgresql-test", files, links...)
}

func archiveOf(t *testing.T, top string, files map[string]string, links ...tar.Header) []byte {
	t.Helper()
	var out bytes.Buffer
	zipped, err := gzip.NewWriterLevel(&out, gzip.BestSpeed)
	if err != nil {
		t.Fatal(err)
	}
	archive := tar.NewWriter(zipped)
	for name, text := range files {
		h := &tar.Header{Typeflag: tar.TypeReg, Name: top + "/" + name, Mode: 0o755, Size: int64(len(text))}
		if err := archive.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
		if _, err := archive.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	for _, l := range links {
		if err := archive.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: top + "/" + l.Name, Linkname: l.Linkname}); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(archive.Close(), zipped.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func sum(archive []byte) string { return fmt.Sprintf("%x", sha256.Sum256(archive)) }
