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

func (ck *hostKeysChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	if ck.public == nil || ck.index+1 != n.Index {
		ck.public = map[string]string{}
	}
	ck.index = n.Index
	for i := range entry {
		name, ok := entry[i].HostKey()
		if !ok {
			continue
		}
		w.checks["hostkeys"]++
		key, _ := entry[i].Record.(*logv1.HostKey)
		replaces := func(o *client.Operation) bool {
			op := o.Command.GetSetHostKey()
			return op.GetKey().GetVm() == name && op.Replaces == ck.public[name]
		}
		switch {
		case key == nil && !slices.ContainsFunc(n.ChangedVMs, func(c newest.VMChange) bool { return c.Name == name && c.New == nil }):
			w.FailRun(oneHostKey, "index %d: the key of %s is deleted without the VM", n.Index, name)
		case key != nil && ck.public[name] != "" && !slices.ContainsFunc(w.clients.History, replaces):
			w.FailRun(oneHostKey, "index %d: the key of %s is replaced, and no user has asked for that", n.Index, name)
		}
		ck.public[name] = key.GetPublicKey()
	}
	for _, c := range n.ChangedVMs {
		if c.New == nil && ck.public[c.Name] != "" {
			w.FailRun(oneHostKey, "index %d: %s is deleted, and the next VM of this name would get its key", n.Index, c.Name)
		}
	}
}
