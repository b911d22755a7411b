package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"text/tabwriter"
	"time"

	"github.com/jetboxhq/jetbox/cmd/internal/demo"
)

type demoCommand struct {
	databaseFlags
	Orders int    `default:"3000" help:"Minimum number of orders to commit."`
	JSON   bool   `name:"json" help:"Print the results as one JSON object."`
	Break  string `hidden:"" help:"Break a guarantee on purpose, to see the demo fail. The only value is ack-before-commit."`
}

func (c demoCommand) Run(ctx context.Context, w console) error {
	ticker := newTicker(w)
	cfg := demo.Config{Environ: withoutSettings(w.environ), Orders: max(0, c.Orders), Break: c.Break, Say: ticker.say}
	var errs [4]error
	if c.Orders < 1 {
		errs[0] = fmt.Errorf("--orders is %d, but must be positive", c.Orders)
	}
	if env := newEnvironment(w.environ); c.databaseFlags.named(env) {
		cfg.Database, errs[1] = c.databaseFlags.config(env, "demo")
	}
	cfg.Executable, errs[2] = os.Executable()
	errs[3] = cfg.Validate()
	if err := found(errs[:]...); err != nil {
		return err
	}
	if w.terminal {
		cfg.Progress = ticker.progress
	}
	r, err := demo.Run(ctx, cfg)
	ticker.end()
	if err != nil {
		return err
	}
	if err := c.show(w, r); err != nil {
		return err
	}
	if !r.Pass() {
		return errors.New("demo: FAIL: not every committed order had exactly one effect")
	}
	return nil
}

func (c demoCommand) show(w console, r demo.Result) error {
	if c.JSON {
		return json.NewEncoder(w.stdout).Encode(struct {
			demo.Result
			Pass bool `json:"pass"`
		}{r, r.Pass()})
	}
	verdict := map[bool]string{true: "PASS", false: "FAIL"}[r.Pass()]
	t := tabwriter.NewWriter(w.stdout, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintf(t, "committed\t%d\torders, each with its outbox row; %d more were rolled back\npublished\t%d\tmessages that "+
		"JetStream stored, including duplicates\neffects\t%d\trows that the handler wrote\nlost\t%d\torders without an effect\n"+
		"duplicated\t%d\tadditional effects of the same order\nphantom\t%d\teffects of orders that were rolled back\n%s\t\tin %.1f s\n",
		r.Committed, r.RolledBack, r.Published, r.Effects, r.Lost, r.Doubled, r.Phantom, verdict, float64(r.ElapsedMSec)/1000)
	return t.Flush() // which returns the error of the writing, too
}

// ticker writes lines and, on a terminal, one more below them that counts.
type ticker struct {
	out   io.Writer
	start time.Time
	clear string // wipes the line that counts
}

func newTicker(w console) *ticker {
	t := &ticker{out: w.stderr, start: time.Now()}
	if w.terminal {
		t.clear = "\r\x1b[K"
	}
	return t
}

func (t *ticker) say(format string, args ...any) { t.write(fmt.Sprintf(format, args...) + "\n") }

func (t *ticker) progress(p demo.Progress) {
	t.write(fmt.Sprintf("%d committed, %d published, %d effects", p.Committed, p.Published, p.Effects))
}

func (t *ticker) write(text string) {
	_, _ = fmt.Fprintf(t.out, "%s%5.1fs  %s", t.clear, time.Since(t.start).Seconds(), text) // nobody to tell
}

// end wipes the counting line: the table counts better.
func (t *ticker) end() { _, _ = fmt.Fprint(t.out, t.clear) }
