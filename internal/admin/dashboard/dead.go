package dashboard

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/words"
)

// deadPage is the data of the page Dead letters: all in groups, or the letters of one.
type deadPage struct {
	Groups []deadletter.Group
	Among  int64 // so many of the latest are in groups; zero is all

	Listed  bool // in place of groups
	Filter  deadletter.Filter
	Letters []deadletter.Summary
	Older   string // where the next page begins
}

// Heading is the reason of a group as its newest letter has it, and otherwise what the letters are.
func (p deadPage) Heading() string {
	if p.Filter.Whole && len(p.Letters) > 0 {
		return attempts.ReplaceAllString(p.Letters[0].Reason, "")
	}
	return cmp.Or(p.Filter.Reason, "Dead letters")
}

// attempts begin the reason of a letter whose last attempt has failed.
var attempts = regexp.MustCompile(`^attempt \d+ of \d+ failed: `)

const (
	groupAmong = 50_000      // letters are read to make groups
	bulkBatch  = 100         // letters change in one transaction
	bulkFor    = time.Second // then the page shows how far it is, and asks for the rest
)

func (d *Dashboard) deadLetters(v *visit) (answer, error) {
	f, err := letterFilter(v.r)
	if err != nil {
		return answer{}, err
	}
	after, err := deadletter.ParsePlace(v.r.FormValue("after"))
	if err != nil {
		return answer{}, errIncomplete
	}
	p := deadPage{Filter: f, Listed: f.Consumer != "" || f.Subject != "" || f.Reason != "" || f.Whole || v.r.FormValue("all") != ""}
	if p.Listed {
		p.Letters, err = deadletter.List(v.ctx(), d.db, f, after, pageRows)
		if len(p.Letters) == pageRows {
			p.Older = p.Letters[pageRows-1].Place().String()
		}
		return answer{name: "dead", title: "Dead letters", data: p}, err
	}
	p.Groups, err = d.letterGroups.get(v.ctx(), "all", func(ctx context.Context) ([]deadletter.Group, error) {
		return deadletter.Groups(ctx, d.db, deadletter.Filter{}, groupAmong)
	})
	for _, g := range p.Groups {
		p.Among += g.Letters
	}
	if p.Among < groupAmong {
		p.Among = 0
	}
	return answer{name: "dead", title: "Dead letters", data: p}, err
}

// bulk is a change of many dead letters: what is asked first, and how far it is.
type bulk struct {
	Action      string            // redrive or discard
	Filter      deadletter.Filter // those that are refused are its Except
	Total, Done int64
	Followed    int64  // letters whose on_dead message was sent
	Rule        string // why the last one was refused
}

func (b bulk) Left() bool     { return b.Done+b.Refused() < b.Total } // there is more to do
func (b bulk) Refused() int64 { return int64(len(b.Filter.Except)) }
func (b bulk) Redrives() bool { return b.Action == "redrive" }

// Warning says what a redrive does not take back.
func (b bulk) Warning() string {
	if !b.Redrives() || b.Followed == 0 {
		return ""
	}
	return "For " + words.Number(b.Followed) + " of them, the on_dead message was sent. What it did, such as a refund, stays done."
}

// ask is the page that names the letters and their number before anything happens.
func (d *Dashboard) ask(action string) func(*visit) (answer, error) {
	return func(v *visit) (answer, error) {
		f, err := letterFilter(v.r)
		if err == nil {
			f.Before, err = database.Clock(v.ctx(), d.db)
		}
		if err == nil && action == "redrive" {
			f, err = operator.Redrivable(v.ctx(), d.db, f)
		}
		if err != nil {
			return answer{}, err
		}
		n, err := deadletter.CountMatching(v.ctx(), d.db, f)
		return answer{name: "bulk", title: "Dead letters", data: bulk{Action: action, Filter: f, Total: n.Letters, Followed: n.Followed}}, err
	}
}

// do changes letters until all are done, or bulkFor is over.
func (d *Dashboard) do(action string, change changeLetters) func(*visit) (answer, error) {
	return func(v *visit) (answer, error) {
		b, err := readBulk(v.r, action)
		if err != nil {
			return answer{}, err
		}
		for start := time.Now(); b.Left() && time.Since(start) < bulkFor; {
			out, err := change(v.ctx(), d.db, v.who.Name, b.Filter, bulkBatch)
			if err != nil {
				return answer{}, err
			}
			b.Done += int64(out.Letters)
			for _, r := range out.Refused {
				b.Rule = r.Rule
				b.Filter.Except = append(b.Filter.Except, r.ID)
			}
			if out.Letters+len(out.Refused) == 0 {
				b.Total = b.Done + b.Refused() // others were faster
			}
		}
		d.cfg.Facts.Forget()
		d.letterGroups.forget()
		return answer{name: "progress", title: "Dead letters", data: b}, nil
	}
}

func readBulk(r *http.Request, action string) (bulk, error) {
	f, err := letterFilter(r)
	if err != nil {
		return bulk{}, err
	}
	var errs [3]error
	b := bulk{Action: action, Filter: f}
	b.Filter.Before, errs[0] = time.Parse(time.RFC3339Nano, r.PostFormValue("before"))
	b.Total, errs[1] = strconv.ParseInt(r.PostFormValue("total"), 10, 64)
	b.Done, errs[2] = strconv.ParseInt(cmp.Or(r.PostFormValue("done"), "0"), 10, 64)
	if errors.Join(errs[:]...) != nil {
		return b, &mistake{http.StatusBadRequest, "This form is not complete: begin again at the dead letters."}
	}
	return b, nil
}

// letterFilter reads the dead letters that a request is about.
func letterFilter(r *http.Request) (deadletter.Filter, error) {
	f := deadletter.Filter{Consumer: r.FormValue("consumer"), Subject: r.FormValue("subject"), Reason: r.FormValue("reason"), Whole: r.FormValue("whole") != "", Unfollowed: r.FormValue("unfollowed") != ""}
	for field, ids := range map[string]*[]uuid.UUID{"id": &f.IDs, "except": &f.Except} {
		for text := range strings.SplitSeq(strings.Join(r.Form[field], ","), ",") { // a form has 10,000 fields at most
			id, err := uuid.Parse(text)
			if err != nil && text != "" {
				return f, errIncomplete
			} else if err == nil {
				*ids = append(*ids, id)
			}
		}
	}
	return f, nil
}
