package dashboard

import (
	"net/http"
	"path"
)

// didCookie tells the next page what the visitor has just done.
const didCookie = "jetbox_did"

// deeds are the last parts of the addresses that change something, and what a page says afterwards.
var deeds = map[string]string{
	"cancel":  "Cancelled.",
	"run":     "Sent out now.",
	"try":     "The next attempt comes at once. This page shows what becomes of it.",
	"redrive": "Sent out again. This page shows what becomes of it.",
	"discard": "Discarded.",
	"retry":   "Their next attempts begin now. This page shows what fails again.",
	"pause":   "Paused.",
	"resume":  "Resumed.",
}

// note remembers for the next page what the visitor has done.
func (v *visit) note() {
	deed := path.Base(v.r.URL.Path)
	if v.r.Method == http.MethodPost && deeds[deed] != "" {
		http.SetCookie(v.w, &http.Cookie{
			Name: didCookie, Value: deed, Path: "/", MaxAge: 10, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(v.r),
		})
	}
}

// did says what the visitor has just done, once: not to a script that keeps a page up to date.
func (v *visit) did() string {
	c, err := v.r.Cookie(didCookie)
	if mode := v.r.Header.Get("Sec-Fetch-Mode"); err != nil || mode != "" && mode != "navigate" {
		return ""
	}
	http.SetCookie(v.w, &http.Cookie{Name: didCookie, Path: "/", MaxAge: -1, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(v.r)})
	return deeds[c.Value]
}
