package holdups_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
)

func about(f holdups.Facts, check string) []holdups.Holdup {
	return slices.DeleteFunc(holdups.Find(f), func(h holdups.Holdup) bool { return h.Check != check })
}

func TestFind_ReportsASubjectWithoutAHandlerOnceWhereverItsMessagesWait(t *testing.T) {
	t.Parallel()
	got := about(holdups.Facts{
		Unhandled: []holdups.Unhandled{{Stream: "JOBS", Subject: "jobs.mail", Parked: 2}},
		Streams: []holdups.Stream{{
			Name: "JOBS", Subjects: []string{"jobs.>"}, Untaken: []holdups.Untaken{{Subject: "jobs.mail", Messages: 1}},
			Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker", Subjects: []string{"jobs.other"}, Asks: true}},
		}},
	}, holdups.NoConsumer)
	if len(got) != 1 || got[0].Messages != 3 {
		t.Errorf("Find = %+v, want one problem with three messages", got)
	}
}

func TestFind_DoesNotAdviseResumingAQueueWhoseHandlersWereRemoved(t *testing.T) {
	t.Parallel()
	got := about(holdups.Facts{
		KnownHandlers: []holdups.KnownHandler{{Stream: "JOBS", Pattern: "jobs.other"}},
		Streams: []holdups.Stream{{
			Name: "JOBS", Subjects: []string{"jobs.>"},
			Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker-mail", Queue: "mail", Subjects: []string{"mail.send"}, Waiting: 3, Paused: true}},
		}},
	}, holdups.ConsumerPaused)
	if len(got) != 1 || got[0].Command != "" || !strings.Contains(got[0].Next, "become dead letters") {
		t.Errorf("Find = %+v, want a warning about dead letters, and no command", got)
	}
}

func TestFind_ExplainsAMissingStreamDuringTheSwitchToAnExternalNATS(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Embedded: true, Streams: []holdups.Stream{{Name: "JOBS", Gone: true}}}
	f.Outbox.Leader = "old"
	if got := about(f, holdups.StreamGone); len(got) != 1 || got[0].Level != holdups.Slow || !strings.Contains(got[0].Next, "finish the deployment") {
		t.Errorf("Find = %+v, want advice to finish the deployment", got)
	}
}
