package check

import (
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// requestsChecker checks that a request is executed at most once. A request that was refused because
// its id had expired is never executed, nor is one from before a restore.
type requestsChecker struct {
	executed map[string]uint64 // by principal and id: the index of the execution
	expired  map[string]uint64 // by the same: the index of the first refusal
}

func (ck *requestsChecker) subscribe(w *env) {
	w.eachGeneration(func() { *ck = requestsChecker{executed: map[string]uint64{}, expired: map[string]uint64{}} })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	on(w, func(e client.RequestExpired) { ck.recordExpired(e.Key, e.Revision) })
}

// recordExpired records the first index at which a request was rejected for its expired id.
func (ck *requestsChecker) recordExpired(key string, at uint64) {
	if ck.expired[key] == 0 {
		ck.expired[key] = at
	}
}

// onEntry checks the requests of an entry, and records their index.
func (ck *requestsChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	answered := ""
	for i := range entry {
		answer := newAnswerIn(&entry[i])
		if answer == nil {
			continue
		}

		w.checks["requests"]++
		if answered != "" && answered != answer.Key {
			w.FailRun("a request has a revision of its own", "%q and %q have the revision %d", answered, answer.Key, answer.Index)
		}
		answered = answer.Key

		if answer.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
			ck.recordExpired(answer.Key, answer.Index)
		} else {
			ck.checkExecution(w, latest, answer.Key, answer.Index)
		}
	}
}

// checkExecution checks and records that the request with a key is executed at an index.
func (ck *requestsChecker) checkExecution(w *env, latest *newest.State, key string, index uint64) {
	if at := ck.executed[key]; at != 0 {
		w.FailRun("a request is executed once", "%q, which was executed at index %d, is executed at %d", key, at, index)
	}
	if at := ck.expired[key]; at != 0 {
		w.FailRun("a request is executed once", "%q, which was refused at index %d, is executed at %d", key, at, index)
	}

	requestID := key[strings.LastIndexByte(key, 0)+1:] // see requestKey
	if revision, _ := record.RequestRevision(requestID); revision < latest.Meta.GetRestored() {
		w.FailRun("a request is executed once", "%q, which is from before the restore at index %d, is executed at %d",
			key, latest.Meta.Restored, index)
	}
	ck.executed[key] = index
}
