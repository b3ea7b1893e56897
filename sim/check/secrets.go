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
	SecretDelivered   = "a host gets the secrets that its desired state requires"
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
func (ck *secretsChecker) loadState(state *cluster.State) {
	*ck = secretsChecker{values: map[string][]byte{}, specs: map[string]map[uint32][]*blixardv1.SecretMount{}}
	for _, r := range state.Secrets() {
		ck.values[r.Name] = r.Encrypted
	}

	state.VMs("", func(vm *logv1.VM) bool {
		for _, g := range state.History(vm.Name) {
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
func (ck *secretsChecker) checkEntry(w *world.World, entry []cluster.Change, cmd *logv1.Command) bool {
	if ck.values == nil {
		ck.loadState(cluster.New())
	}

	concernsSecrets := ck.checkValues(w, entry, cmd)
	for _, change := range w.Newest.ChangedVMs {
		if vm := change.New; vm != nil && ck.addSpec(vm.Uid, vm.SpecGeneration, vm.Spec) {
			concernsSecrets = true
		}
	}
	if !concernsSecrets {
		return false
	}

	for _, vm := range world.SortedValues(w.Newest.VMs) {
		if !vm.Deleting {
			ck.checkSecretsExist(w, vm, cmd.GetDeleteSecret())
		}
	}
	if view := w.View(); view != nil {
		checkSecretReaders(w, view)
		checkRunningSecrets(w, view)
	}
	return true
}

// checkSecretsExist checks the secrets of a VM's newest spec. A deletion, which may be nil, must also spare those of the running spec.
func (ck *secretsChecker) checkSecretsExist(w *world.World, vm *logv1.VM, deletion *logv1.DeleteSecretOp) {
	used := slices.Clone(vm.Spec.Secrets)
	isRunning := vm.Placement != nil && vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING
	if deletion != nil && isRunning {
		for _, mount := range ck.specs[vm.Uid][vm.Status.SpecGeneration] {
			if mount.Secret == deletion.Name {
				used = append(used, mount)
			}
		}
	}

	for _, mount := range used {
		if ck.values[mount.Secret] == nil {
			w.FailRun(SecretExists, "index %d: %s uses the secret %s, which does not exist", w.Newest.Index, vm.Name, mount.Secret)
		}
	}
}

// secretKeyPrefix begins the keys of secrets in the state.
const secretKeyPrefix = "p/"

// checkValues updates the model with a command, and compares it with the records that the entry has written.
// It reports whether the command is about a secret.
func (ck *secretsChecker) checkValues(w *world.World, entry []cluster.Change, cmd *logv1.Command) bool {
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
		if changed, ok := strings.CutPrefix(entry[i].Key, secretKeyPrefix); ok {
			secret, _ := entry[i].Record.(*logv1.Secret)
			ck.values[changed] = secret.GetEncrypted()
			if changed != name {
				w.FailRun(SecretKept, "index %d: the secret %s has changed without a request", w.Newest.Index, changed)
			}
		}

		answer, _ := entry[i].Record.(*logv1.DedupeRecord)
		if len(answer.GetResponse().GetSecret().GetEncrypted()) > 0 {
			w.FailRun(SecretKept, "index %d: an answer keeps the value of %s", w.Newest.Index, name)
		}
	}

	if !bytes.Equal(ck.values[name], want) {
		w.FailRun(SecretKept, "index %d: the secret %s has %q, want %q", w.Newest.Index, name, ck.values[name], want)
	}
	return name != ""
}

// checkRunningSecrets tries to delete each secret "while a guest runs with an earlier spec" that has it (docs/spec/secrets.md).
func checkRunningSecrets(w *world.World, state *cluster.State) {
	state.VMs("", func(vm *logv1.VM) bool {
		isRunning := vm.Placement != nil && !vm.Deleting && vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING
		for _, earlier := range state.History(vm.Name) {
			if !isRunning || earlier.SpecGeneration != vm.Status.SpecGeneration {
				continue
			}

			for _, mount := range earlier.Spec.Secrets {
				if state.SecretView().CheckDelete(mount.Secret, "", 0) == nil {
					w.FailRun(SecretExists, "at %d, %s runs with the secret %s, which can be deleted", state.Revision(), vm.Name, mount.Secret)
				}
			}
		}
		return true
	})
}

// checkSecretReaders lets each node request each secret for each VM.
func checkSecretReaders(w *world.World, state *cluster.State) {
	secrets := state.Secrets()
	for node := range state.Nodes {
		state.VMs("", func(vm *logv1.VM) bool {
			isPlacedHere := vm.Placement.GetNodeId() == node.Id || vm.Migration.GetOther().GetNodeId() == node.Id
			runsHere := isPlacedHere && vm.Run && !node.Lost
			for _, secret := range secrets {
				isNeeded := runsHere && hasUsedSecret(state, vm, secret.Name)
				if !isNeeded && state.MayReadSecret(node.Id, vm.Uid, secret.Name) {
					w.FailRun(SecretOnlyForHost, "at %d, %s gets the secret %s for %s", state.Revision(), node.Name, secret.Name, vm.Name)
				}
			}
			return true
		})

		if !node.Lost {
			checkSecretsDelivered(w, state, node)
		}
	}
}

// checkSecretsDelivered checks that a node may read the secrets of each VM that it must run or receive.
func checkSecretsDelivered(w *world.World, state *cluster.State, node *logv1.Node) {
	_, assignments := state.Assignments(node.Id, 0)
	for _, assignment := range assignments {
		arrivesLive := assignment.Migration.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET && !assignment.Migration.Offline
		needsSecrets := (assignment.Run || arrivesLive) && !assignment.Remove
		if !needsSecrets {
			continue
		}

		for _, mount := range assignment.Spec.GetSecrets() {
			if !state.MayReadSecret(node.Id, assignment.Uid, mount.Secret) {
				w.FailRun(SecretDelivered, "at %d, %s must run %s, and does not get the secret %s",
					state.Revision(), node.Name, assignment.Name, mount.Secret)
			}
		}
	}
}

// hasUsedSecret reports whether the spec of a VM, or an earlier one, has a secret. Once the newest runs, only that counts.
func hasUsedSecret(state *cluster.State, vm *logv1.VM, secret string) bool {
	if mountsSecret(vm.Spec, secret) {
		return true
	}
	if vm.Status.GetSpecGeneration() == vm.SpecGeneration {
		return false
	}
	return slices.ContainsFunc(state.History(vm.Name), func(g *logv1.Generation) bool { return mountsSecret(g.Spec, secret) })
}

func mountsSecret(spec *blixardv1.VMSpec, secret string) bool {
	return slices.ContainsFunc(spec.Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == secret })
}
