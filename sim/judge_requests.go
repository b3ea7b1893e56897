package sim

import (
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A request is executed at most once. A request that was refused because its id had
// expired is never executed, nor is one from before a restore.
type judgeRequests struct {
	executed map[string]uint64 // by principal and id: the index of the execution
	expired  map[string]uint64 // by the same: the index of the first refusal
}

func (j *judgeRequests) subscribe(w *env) {
	eachGeneration(w, func() { *j = judgeRequests{map[string]uint64{}, map[string]uint64{}} })
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, e.Changes) })
	on(w, func(e RequestExpired) { j.recordExpired(e.Key, e.Revision) })
}

// recordExpired records the first index at which a request was rejected for its expired id.
func (j *judgeRequests) recordExpired(key string, at uint64) {
	if j.expired[key] == 0 {
		j.expired[key] = at
	}
}

// onEntry checks the requests of an entry, and records their index.
func (j *judgeRequests) onEntry(w *env, n *newest, entry []cluster.Change) {
	for i := range entry {
		d, _ := entry[i].Record.(*logv1.DedupeRecord)
		if d == nil || d.Index != entry[i].Index {
			continue
		}
		w.checks["requests"]++
		if d.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
			j.recordExpired(d.Key, d.Index)
			continue
		}
		if at := j.executed[d.Key]; at != 0 {
			w.failRun("a request is executed once", "%q, which was executed at index %d, is executed at %d", d.Key, at, d.Index)
		}
		if at := j.expired[d.Key]; at != 0 {
			w.failRun("a request is executed once", "%q, which was refused at index %d, is executed at %d", d.Key, at, d.Index)
		}
		if revision, _ := cluster.RequestRevision(d.Key[strings.LastIndexByte(d.Key, 0)+1:]); revision < n.meta.GetRestored() {
			w.failRun("a request is executed once", "%q, which is from before the restore at index %d, is executed at %d", d.Key, n.meta.Restored, d.Index)
		}
		j.executed[d.Key] = d.Index
	}
}
