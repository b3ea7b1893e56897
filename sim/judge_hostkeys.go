package sim

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The SSH host key of a VM changes only if a user has asked to replace that key. The key is deleted
// with its VM, and at no other time.
type judgeHostKeys struct {
	public map[string]string // by the name of the VM; since the last gap in the entries
	index  uint64
}

const oneHostKey = "a VM has one host key for life"

func (j *judgeHostKeys) subscribe(w *env) {
	eachGeneration(w, func() { *j = judgeHostKeys{} })
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, e.Changes) })
}

func (j *judgeHostKeys) onEntry(w *env, n *newest, entry []cluster.Change) {
	if j.public == nil || j.index+1 != n.index {
		j.public = map[string]string{}
	}
	j.index = n.index
	for i := range entry {
		name, ok := entry[i].HostKey()
		if !ok {
			continue
		}
		w.checks["hostkeys"]++
		key, _ := entry[i].Record.(*logv1.HostKey)
		replaces := func(o *Operation) bool {
			op := o.command.GetSetHostKey()
			return op.GetKey().GetVm() == name && op.Replaces == j.public[name]
		}
		switch {
		case key == nil && !slices.ContainsFunc(n.changed, func(c vmChange) bool { return c.name == name && c.is == nil }):
			w.failRun(oneHostKey, "index %d: the key of %s is deleted without the VM", n.index, name)
		case key != nil && j.public[name] != "" && !slices.ContainsFunc(w.clients.history, replaces):
			w.failRun(oneHostKey, "index %d: the key of %s is replaced, and no user has asked for that", n.index, name)
		}
		j.public[name] = key.GetPublicKey()
	}
	for _, c := range n.changed {
		if c.is == nil && j.public[c.name] != "" {
			w.failRun(oneHostKey, "index %d: %s is deleted, and the next VM of this name would get its key", n.index, c.name)
		}
	}
}
