package dashboard_test

import (
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// axeScript runs axe-core, whose rules include WCAG 2.2, on the page and on each kind of dialog. It returns the violations.
const axeScript = `(async () => {
	const broken = [], kinds = new Set();
	const look = async (where) => {
		for (const v of (await axe.run()).violations) for (const n of v.nodes) broken.push(where + v.id + ": " + n.html + " " + n.failureSummary);
	};
	await look("");
	// Find each dialog just before opening it, because the page may replace its dialogs while axe-core is running.
	const kindOf = (dialog) => dialog.id.split("-")[0];
	const next = () => [...document.querySelectorAll("[popover]")].find((dialog) => !kinds.has(kindOf(dialog)));
	for (let dialog = next(); dialog; dialog = next()) {
		const kind = kindOf(dialog);
		kinds.add(kind);
		dialog.showPopover();
		await look("dialog " + kind + ": ");
		dialog.hidePopover();
	}
	return broken;
})()`

func accessible(t *testing.T, i *installation, b *browser) {
	axe, err := os.ReadFile("testdata/axe.min.js")
	if err != nil {
		t.Fatal(err)
	}
	views := []struct {
		scheme string
		width  int64
	}{{"light", 1280}, {"dark", 390}, {"light", 390}, {"dark", 1280}}
	if testenv.Reduced() {
		views = views[:2] // still covers both color schemes and both widths
	}
	look := func(path string) {
		b.visit(i.url + path)
		run(b, chromedp.Evaluate[bool](string(axe)+"; true"))
		for _, view := range views {
			b.prefer(view.scheme)
			run(b, chromedp.EmulateViewport(view.width, 844))
			if broken := eval[[]string](b, axeScript); len(broken) > 0 {
				t.Errorf("%s, %s, %d pixels wide, breaks rules:\n%s", path, view.scheme, view.width, strings.Join(broken, "\n"))
			}
		}
	}
	look("/") // check the dashboard while it is still empty
	for _, path := range append(i.populated(), "/login", "/nothing") {
		look(path)
	}
}
