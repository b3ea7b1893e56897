package check

import (
	"cmp"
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
	w.eachGeneration(func() { *ck = requestsChecker{map[string]uint64{}, map[string]uint64{}} })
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
func (ck *requestsChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	answered := ""
	for i := range entry {
		d, _ := entry[i].Record.(*logv1.DedupeRecord)
		if d == nil || d.Index != entry[i].Index {
			continue
		}
		w.checks["requests"]++
		if cmp.Or(answered, d.Key) != d.Key {
			w.FailRun("a request has a revision of its own", "%q and %q have the revision %d", answered, d.Key, d.Index)
		}
		answered = d.Key
		if d.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
			ck.recordExpired(d.Key, d.Index)
			continue
		}
		if at := ck.executed[d.Key]; at != 0 {
			w.FailRun("a request is executed once", "%q, which was executed at index %d, is executed at %d", d.Key, at, d.Index)
		}
		if at := ck.expired[d.Key]; at != 0 {
			w.FailRun("a request is executed once", "%q, which was refused at index %d, is executed at %d", d.Key, at, d.Index)
		}
		if revision, _ := record.RequestRevision(d.Key[strings.LastIndexByte(d.Key, 0)+1:]); revision < n.Meta.GetRestored() {
			w.FailRun("a request is executed once", "%q, which is from before the restore at index %d, is executed at %d", d.Key, n.Meta.Restored, d.Index)
		}
		ck.executed[d.Key] = d.Index
	}
}
