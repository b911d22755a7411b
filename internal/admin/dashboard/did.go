package dashboard

import (
	"net/http"
	"path"
)

// didCookie carries a flash message to the next page, which confirms the visitor's action.
const didCookie = "jetbox_did"

// deeds maps the last path segment of each action to its confirmation message.
var deeds = map[string]string{
	"cancel":  "Cancelled.",
	"run":     "Enqueued.",
	"try":     "Retrying now. This page will show the outcome.",
	"redrive": "Redriven. This page will show the outcome.",
	"correct": "Redriven with the new payload. This page will show the outcome.",
	"discard": "Discarded.",
	"retry":   "The jobs are being retried. This page will show any that fail again.",
	"pause":   "Paused.",
	"resume":  "Resumed.",
}

// note sets the cookie that makes the next page confirm the visitor's action.
func (v *visit) note() {
	deed := path.Base(v.r.URL.Path)
	if v.r.Method == http.MethodPost && deeds[deed] != "" {
		http.SetCookie(v.w, &http.Cookie{
			Name: didCookie, Value: deed, Path: "/", MaxAge: 10, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(v.r),
		})
	}
}

// did returns the flash message about the visitor's last action, and clears it. It returns "" for background refreshes by the
// page's script.
func (v *visit) did() string {
	c, err := v.r.Cookie(didCookie)
	if mode := v.r.Header.Get("Sec-Fetch-Mode"); err != nil || mode != "" && mode != "navigate" {
		return ""
	}
	http.SetCookie(v.w, &http.Cookie{Name: didCookie, Path: "/", MaxAge: -1, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(v.r)})
	return deeds[c.Value]
}
