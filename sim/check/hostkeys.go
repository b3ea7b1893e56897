package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// hostKeysChecker checks that the SSH host key of a VM changes only if a user has asked to replace that key.
// The key is deleted with its VM, and at no other time.
type hostKeysChecker struct {
	public map[string]string // by the name of the VM; since the last gap in the entries
	index  uint64
}

const oneHostKey = "a VM has one host key for life"

func (ck *hostKeysChecker) subscribe(w *env) {
	w.eachGeneration(func() { *ck = hostKeysChecker{} })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
}

func (ck *hostKeysChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	if ck.public == nil || ck.index+1 != latest.Index {
		ck.public = map[string]string{}
	}
	ck.index = latest.Index

	for i := range entry {
		if name, ok := entry[i].HostKey(); ok {
			key, _ := entry[i].Record.(*logv1.HostKey)
			ck.checkKey(w, latest, name, key)
		}
	}

	for _, change := range latest.ChangedVMs {
		if change.New == nil && ck.public[change.Name] != "" {
			w.FailRun(oneHostKey, "index %d: %s is deleted, and the next VM of this name would get its key", latest.Index, change.Name)
		}
	}
}

// checkKey checks and records the new key of a VM. A nil key was deleted.
func (ck *hostKeysChecker) checkKey(w *env, latest *newest.State, name string, key *logv1.HostKey) {
	w.checks["hostkeys"]++
	deletesVM := func(change newest.VMChange) bool { return change.Name == name && change.New == nil }
	replacesKey := func(request *client.Operation) bool {
		op := request.Command.GetSetHostKey()
		return op.GetKey().GetVm() == name && op.Replaces == ck.public[name]
	}

	isReplaced := key != nil && ck.public[name] != ""
	switch {
	case key == nil && !slices.ContainsFunc(latest.ChangedVMs, deletesVM):
		w.FailRun(oneHostKey, "index %d: the key of %s is deleted without the VM", latest.Index, name)
	case isReplaced && !slices.ContainsFunc(w.clients.History, replacesKey):
		w.FailRun(oneHostKey, "index %d: the key of %s is replaced, and no user has asked for that", latest.Index, name)
	}
	ck.public[name] = key.GetPublicKey()
}
