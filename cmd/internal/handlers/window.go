package handlers

import "strings"

// window keeps the first size bytes that are written to it, or the last if slide is set. A write never fails.
type window struct {
	size  int
	slide bool
	kept  []byte
}

func (w *window) Write(p []byte) (int, error) {
	if w.slide {
		w.kept = append(w.kept, p[max(0, len(p)-w.size):]...)
		w.kept = w.kept[max(0, len(w.kept)-w.size):]
	} else {
		w.kept = append(w.kept, p[:min(len(p), w.size-len(w.kept))]...)
	}
	return len(p), nil
}

func (w *window) String() string { return strings.TrimSpace(strings.ToValidUTF8(string(w.kept), "")) }
