package check

import (
	"bytes"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
)

// The promises about secrets.
const (
	SecretKept        = "a secret changes only on request"
	SecretExists      = "a secret exists while a VM uses it"
	SecretOnlyForHost = "a host gets only the secrets of the VMs that it runs"
	SecretDelivered   = "a host gets the secrets that its orders require"
)

// secretsChecker has its own model of the secrets, which follows the accepted commands.
// The simulated values are not encrypted, because no node decrypts one.
type secretsChecker struct {
	values map[string][]byte
	// specs has the secrets of each generation of a VM, by uid.
	specs map[string]map[uint32][]*blixardv1.SecretMount
}

func (ck *secretsChecker) subscribe(w *env) {
	w.eachGeneration(func() { *ck = secretsChecker{} })
	w.onGap(ck.loadState)
	on(w, func(e world.EntryApplied) {
		if ck.checkEntry(w.World, e.Changes, w.access.acceptedCommand(e.Changes)) {
			w.checks["secrets"]++
		}
	})
}

// loadState starts the model from a state whose entries the checker has not seen.
func (ck *secretsChecker) loadState(s *cluster.State) {
	*ck = secretsChecker{values: map[string][]byte{}, specs: map[string]map[uint32][]*blixardv1.SecretMount{}}
	for _, r := range s.Secrets() {
		ck.values[r.Name] = r.Encrypted
	}
	s.VMs("", func(vm *logv1.VM) bool {
		for _, g := range s.History(vm.Name) {
			ck.addSpec(vm.Uid, g.SpecGeneration, g.Spec)
		}
		ck.addSpec(vm.Uid, vm.SpecGeneration, vm.Spec)
		return true
	})
}

// addSpec records a generation of a VM, and reports whether that or an earlier one has secrets.
func (ck *secretsChecker) addSpec(uid string, generation uint32, spec *blixardv1.VMSpec) bool {
	if ck.specs[uid] == nil && len(spec.Secrets) > 0 {
		ck.specs[uid] = map[uint32][]*blixardv1.SecretMount{}
	}
	if ck.specs[uid] != nil {
		ck.specs[uid][generation] = spec.Secrets
	}
	return ck.specs[uid] != nil
}

// checkEntry checks the newest entry. cmd is the client's command that the entry has accepted, or nil. checkEntry
// reports whether the entry concerns secrets.
func (ck *secretsChecker) checkEntry(w *world.World, entry []cluster.Change, cmd *logv1.Command) (checked bool) {
	if ck.values == nil {
		ck.loadState(cluster.New())
	}
	checked = ck.checkValues(w, entry, cmd)
	for _, c := range w.Newest.ChangedVMs {
		if vm := c.New; vm != nil && ck.addSpec(vm.Uid, vm.SpecGeneration, vm.Spec) {
			checked = true
		}
	}
	if !checked {
		return false
	}
	for _, vm := range world.SortedValues(w.Newest.VMs) {
		used := vm.Spec.Secrets
		st := vm.Status
		if cmd.GetDeleteSecret() != nil && vm.Placement != nil && st.GetPhase() == logv1.Phase_PHASE_RUNNING {
			used = slices.Concat(used, slices.DeleteFunc(slices.Clone(ck.specs[vm.Uid][st.SpecGeneration]), func(m *blixardv1.SecretMount) bool {
				return m.Secret != cmd.GetDeleteSecret().Name
			}))
		}
		for _, m := range used {
			if !vm.Deleting && ck.values[m.Secret] == nil {
				w.FailRun(SecretExists, "index %d: %s uses the secret %s, which does not exist", w.Newest.Index, vm.Name, m.Secret)
			}
		}
	}
	if view := w.View(); view != nil {
		checkSecretReaders(w, view)
	}
	return true
}

// checkValues updates the model with a command, and compares it with the records that the entry has written.
func (ck *secretsChecker) checkValues(w *world.World, entry []cluster.Change, cmd *logv1.Command) (checked bool) {
	var name string
	var want []byte
	switch op := cmd.GetOp().(type) {
	case *logv1.Command_PutSecret:
		name = op.PutSecret.Name
		want = op.PutSecret.Encrypted
		if ck.values[name] != nil && !op.PutSecret.Replace {
			w.FailRun(SecretKept, "index %d: the secret %s is created twice", w.Newest.Index, name)
		}
	case *logv1.Command_ResealSecret:
		name = op.ResealSecret.Name
		want = ck.values[op.ResealSecret.Name]
		if want != nil && bytes.Equal(want, op.ResealSecret.Replaces) {
			want = op.ResealSecret.Encrypted
		}
	case *logv1.Command_DeleteSecret:
		name = op.DeleteSecret.Name
	}
	for i := range entry {
		if changed, ok := strings.CutPrefix(entry[i].Key, "p/"); ok {
			r, _ := entry[i].Record.(*logv1.Secret)
			ck.values[changed] = r.GetEncrypted()
			if changed != name {
				w.FailRun(SecretKept, "index %d: the secret %s has changed without a request", w.Newest.Index, changed)
			}
		}
		if d, ok := entry[i].Record.(*logv1.DedupeRecord); ok && len(d.Response.GetSecret().GetEncrypted()) > 0 {
			w.FailRun(SecretKept, "index %d: an answer keeps the value of %s", w.Newest.Index, name)
		}
	}
	if !bytes.Equal(ck.values[name], want) {
		w.FailRun(SecretKept, "index %d: the secret %s has %q, want %q", w.Newest.Index, name, ck.values[name], want)
	}
	return name != ""
}

// checkSecretReaders lets each node request each secret for each VM.
func checkSecretReaders(w *world.World, s *cluster.State) {
	secrets := s.Secrets()
	for n := range s.Nodes {
		s.VMs("", func(vm *logv1.VM) bool {
			runs := !n.Lost && vm.Run && (vm.Placement.GetNodeId() == n.Id || vm.Migration.GetOther().GetNodeId() == n.Id)
			for _, r := range secrets {
				if s.MayReadSecret(n.Id, vm.Uid, r.Name) && !(runs && hasUsedSecret(s, vm, r.Name)) {
					w.FailRun(SecretOnlyForHost, "at %d, %s gets the secret %s for %s", s.Revision(), n.Name, r.Name, vm.Name)
				}
			}
			return true
		})
		_, assignments := s.Assignments(n.Id, 0)
		for _, a := range assignments {
			arrives := a.Migration.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET && !a.Migration.Offline
			for _, m := range a.Spec.GetSecrets() {
				if (a.Run || arrives) && !a.Remove && !n.Lost && !s.MayReadSecret(n.Id, a.Uid, m.Secret) {
					w.FailRun(SecretDelivered, "at %d, %s must run %s, and does not get the secret %s", s.Revision(), n.Name, a.Name, m.Secret)
				}
			}
		}
	}
}

// hasUsedSecret reports whether the spec of a VM, or an earlier one, has a secret.
func hasUsedSecret(s *cluster.State, vm *logv1.VM, secret string) bool {
	has := func(spec *blixardv1.VMSpec) bool {
		return slices.ContainsFunc(spec.Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == secret })
	}
	return has(vm.Spec) || slices.ContainsFunc(s.History(vm.Name), func(g *logv1.Generation) bool { return has(g.Spec) })
}
