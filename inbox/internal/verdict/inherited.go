package verdict

import (
	"sync"
	"sync/atomic"
)

// inherited describes the messages that were deferred before this worker started. Circuit breakers are kept in memory, so a restart
// loses them. This state substitutes for the breakers of the previous process.
type inherited struct {
	kind atomic.Pointer[string] // the kind of error of the latest deferral, or nil if no messages were deferred
	keys sync.Map
}

// Inherit records that messages were deferred before this worker started. lastError is the error of the latest deferral, or empty if
// an attempt has failed since then. keys lists the keys that are still waiting, as for Waker.
func (j *Judge) Inherit(lastError string, keys []string) {
	j.inherited.kind.Store(new(kindOf(lastError)))
	for _, key := range keys {
		j.inherited.keys.Store(key, nil)
	}
}

// isStillBroken reports whether err had already caused deferrals before this worker started, and no message has succeeded since.
func (j *Judge) isStillBroken(err error) bool {
	kind := j.inherited.kind.Load()
	return kind != nil && *kind != "" && j.streak.succeededAt.Load() == 0 && *kind == kindOf(err.Error())
}

// releaseInherited is called after a success for key. It makes Wake resume the inherited messages that were deferred for that key or for
// the whole handler.
func (j *Judge) releaseInherited(key string) {
	if j.inherited.kind.Load() == nil {
		return
	}
	for _, key := range []string{key, ""} {
		if _, waiting := j.inherited.keys.LoadAndDelete(key); waiting {
			j.recovered.Store(key, nil)
		}
	}
}
