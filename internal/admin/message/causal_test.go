package message

import (
	"strings"
	"testing"
)

func TestCausal_PutsTheWorkersPartBehindThePublishing(t *testing.T) {
	t.Parallel()
	for told, want := range map[string]string{
		"inserted published done":                                 "inserted published done",
		"inserted done published":                                 "inserted published done",
		"inserted failed done published":                          "inserted published failed done",
		"inserted published done published":                       "inserted published done published",
		"inserted published dead redrive inserted done published": "inserted published dead redrive inserted published done",
		"inserted held failed turn published done":                "inserted held failed turn published done",
		"inserted done":                                           "inserted done",
	} {
		var story []Moment
		for _, what := range strings.Fields(told) {
			story = append(story, Moment{What: what})
		}
		var got []string
		for _, m := range causal(story) {
			got = append(got, m.What)
		}
		if text := strings.Join(got, " "); text != want {
			t.Errorf("%s becomes %s, want %s", told, text, want)
		}
	}
}

func TestStory_ShowsOnlyTheLastOfManyIdleTurns(t *testing.T) {
	t.Parallel()
	for told, want := range map[string]string{
		"inserted held turn published turn published done":                "inserted held turn published turn published done",
		"inserted published turn published turn turn published dead":      "inserted published turn published dead",
		"turn published failed turn published failed turn published done": "turn published failed turn published failed turn published done",
	} {
		var story []Moment
		for what := range strings.FieldsSeq(told) {
			story = append(story, Moment{What: what})
		}
		var got []string
		for _, m := range withoutIdleTurns(story) {
			got = append(got, m.What)
		}
		if text := strings.Join(got, " "); text != want {
			t.Errorf("%s becomes %s, want %s", told, text, want)
		}
	}
}
