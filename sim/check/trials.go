package check

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/refusals"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// A trial costs a small part of a replicated request, and has no consequences. So trials include the requests that
// would ruin a run, such as the removal of any node at any time.

// entriesPerTrial is the average distance between two trials.
const entriesPerTrial = 4

// trialsPerStage is the number of trials at the first transition of each stage.
const trialsPerStage = 4

func (w *env) subscribeTrials() {
	w.onSample("trespasses", 10, w.tryTrespass)

	r := w.Stream("trials")
	var seen uint64
	triedStages := map[string]int{}
	on(w, func(e world.StateFollowed) {
		index := e.State.Revision()
		if e.Gap || index != w.Newest.Index || index == seen {
			return
		}
		seen = index

		// A trial is slower in a large state, so trials are rarer there.
		if r.IntN(entriesPerTrial+len(w.Newest.VMs)/20) == 0 {
			w.runTrial(r, e.State)
		}

		// The first transitions of each stage get several trials, and later ones fewer.
		for _, transition := range w.Newest.Transitions {
			triedStages[transition.Stage]++
			for range trialsPerStage / triedStages[transition.Stage] {
				w.tryDuring(r, e.State, transition)
			}
		}
	})
}

// tryDuring tries a request about a resource that takes part in a transition.
func (w *env) tryDuring(r *rand.Rand, state *cluster.State, transition newest.Transition) {
	w.checks["trials"]++

	node := pickRecord(r, state.Nodes)
	if ids := transition.Nodes(); len(ids) > 0 {
		node = cmp.Or(state.Node(chance.Pick(r, ids...)), node)
	}

	ops := drawNodeOps(r, node.Name)
	vms, volumes := w.Newest.Affected(transition)
	if len(vms) > 0 {
		ops = append(ops, drawVMOps(r, chance.Pick(r, vms...), node.Name)...)
	}
	if len(volumes) > 0 {
		ops = append(ops, drawVolumeOps(r, chance.Pick(r, volumes...), node.Name)...)
	}
	w.tryCommand(state.ReadOnlyCopy(), w.before, chance.Pick(r, ops...))
}

// runTrial tries a random request on a copy of the newest state.
func (w *env) runTrial(r *rand.Rand, state *cluster.State) {
	w.checks["trials"]++

	if users := state.Users(); len(users) > 0 && r.IntN(4) == 0 {
		role := chance.Pick(r, logv1.Role_ROLE_VIEWER, logv1.Role_ROLE_OPERATOR, logv1.Role_ROLE_EDITOR, logv1.Role_ROLE_EDITOR)
		op := drawOp(r, state)
		w.tryCommandAs(state.ReadOnlyCopy(), op, chance.Pick(r, users...), role)
		return
	}
	if r.IntN(8) == 0 && w.tryLateStart(r, state) {
		return
	}
	w.tryCommand(state.ReadOnlyCopy(), w.before, drawOp(r, state))
}

func toss(r *rand.Rand) bool { return r.IntN(2) == 0 }

// drawSizeMiB returns a power of two between 1 MiB and 2 TiB.
func drawSizeMiB(r *rand.Rand) uint64 { return 1 << r.IntN(22) }

// drawOp returns an operation on an existing resource.
func drawOp(r *rand.Rand, state *cluster.State) proto.Message {
	if r.IntN(5) == 0 {
		return drawNetworkOp(r, state)
	}

	node := pickRecord(r, state.Nodes).Name
	ops := []proto.Message{
		&logv1.CreateVMOp{NamePrefix: "trial-", Spec: client.PlainVM(), Stopped: toss(r)},
		&logv1.CreateVolumeOp{Name: "trial", Spec: &logv1.VolumeSpec{SizeMib: drawSizeMiB(r)}, Host: chance.Pick(r, "", node), Written: toss(r)},
		&logv1.PutSecretOp{Name: "trial", Encrypted: []byte(chance.Pick(r, "present", "retired"))},
	}
	ops = append(ops, drawNodeOps(r, node)...)

	if secret := pickRecord(r, slices.Values(state.Secrets())); secret != nil {
		ops = append(ops, &logv1.DeleteSecretOp{Name: secret.Name})
	}
	if vm := pickVM(r, state, func(*logv1.VM) bool { return true }); vm != nil {
		ops = append(ops, drawVMOps(r, vm, node)...)
	}
	if volume := pickRecord(r, state.Volumes); volume != nil {
		ops = append(ops, drawVolumeOps(r, volume, node)...)
	}
	if snapshot := pickRecord(r, state.Snapshots); snapshot != nil {
		ops = append(ops,
			&logv1.DeleteSnapshotOp{Name: snapshot.Name},
			&logv1.RestoreSnapshotOp{Name: snapshot.Name},
			&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_SNAPSHOT, Name: snapshot.Name})
	}
	if artifact := pickRecord(r, state.Artifacts); artifact != nil {
		ops = append(ops, &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_IMAGE, Name: artifact.Digest})
	}
	return chance.Pick(r, ops...)
}

func drawNodeOps(r *rand.Rand, node string) []proto.Message {
	return []proto.Message{
		&logv1.RemoveNodeOp{Name: node},
		&logv1.RemoveNodeOp{Name: node, Off: true},
		&logv1.RemoveNodeOp{Name: node, Lost: true, Evict: toss(r), Off: toss(r)},
		&logv1.CordonOp{Name: node, Cordoned: toss(r)},
		&logv1.DrainOp{Name: node, StopLocal: toss(r), LiveOnly: toss(r), Parallel: r.Uint32N(3)},
		&logv1.ConfirmOffOp{Name: node},
	}
}

// drawVMOps returns operations on a VM. node is a possible target of a migration.
func drawVMOps(r *rand.Rand, vm *logv1.VM, node string) []proto.Message {
	name := vm.Name
	grace := chance.Pick(r, nil, new(uint32(500)))
	ops := []proto.Message{
		&logv1.PowerOp{Name: name, Run: true, Restart: toss(r), AwaitClient: toss(r)},
		&logv1.PowerOp{Name: name, StopGraceMs: grace},
		&logv1.PauseOp{Name: name, Paused: toss(r)},
		&logv1.DeleteVMOp{Name: name, Volumes: toss(r), KeepDisks: toss(r), StopGraceMs: grace},
		&logv1.MigrateVMOp{Name: name, Offline: toss(r), To: chance.Pick(r, "", node)},
		&logv1.CancelMigrationOp{Name: name},
		&logv1.RollbackVMOp{Name: name, SpecGeneration: vm.SpecGeneration},
		&logv1.CreateSnapshotOp{Name: "trial", Vm: name},
		&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VM, Name: name},
		&logv1.RollbackVMOp{Name: name},
		&logv1.UpdateVMOp{
			Name:   name,
			Merge:  true,
			Fields: []string{"memory_bytes"},
			Spec:   &blixardv1.VMSpec{MemoryBytes: (100 << r.IntN(10)) * blixardv1.MiB},
		},
	}

	if len(vm.Volumes) > 0 {
		hold := chance.Pick(r, vm.Volumes...)
		ops = append(ops, &logv1.PowerOp{Name: name, Run: true, NewDisks: []string{cmp.Or(hold.OwnDisk, "data")}})
	}
	return ops
}

// drawVolumeOps returns operations on a volume. node is the source of a recovery or a repair.
func drawVolumeOps(r *rand.Rand, volume *logv1.ClusterVolume, node string) []proto.Message {
	name := volume.Name
	return []proto.Message{
		&logv1.DeleteVolumeOp{Name: name},
		&logv1.GrowVolumeOp{Name: name, SizeMib: volume.Spec.SizeMib + r.Uint64N(3) - 1}, // within 1 MiB of its size
		&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VOLUME, Name: name},
		&logv1.GrowVolumeOp{Name: name, SizeMib: drawSizeMiB(r)},
		&logv1.SetCopyCountOp{Name: name, CopyCount: 1 + r.Uint32N(3)},
		&logv1.RecoverVolumeOp{Name: name, From: node},
		&logv1.VerifyVolumeOp{Name: name},
		&logv1.RepairVolumeOp{Name: name, From: node},
	}
}

// pickRecord returns a random element of a sequence, or nil.
func pickRecord[T any](r *rand.Rand, all func(func(*T) bool)) *T {
	if list := slices.Collect(all); len(list) > 0 {
		return chance.Pick(r, list...)
	}
	return nil
}

// nextCommand returns the command of an operation, for the next entry of a state.
func (w *env) nextCommand(state *cluster.State, op proto.Message) *logv1.Command {
	cmd := client.NewOperation(op).Command
	cmd.RequestId = fmt.Sprintf("%d-%032x", state.Revision(), 0)
	cmd.Principal = "trial"
	cmd.PayloadHash = []byte{1}
	cmd.LoggedTime = state.Meta().LoggedTime + 1
	cmd.WallTime = w.Now
	if cmd.GetPatchTags() != nil {
		cmd.Tags = &logv1.TagChange{Labels: map[string]string{"trial": "yes"}}
	}
	return cmd
}

// tryCommandAs gives a user a role in a copy of the newest state, and checks whether the user may send an operation.
func (w *env) tryCommandAs(fork *cluster.State, op proto.Message, user *logv1.User, role logv1.Role) {
	last := fork.Meta()
	if user.Key == "" || fork.NeedsPlaceOp() { // the first entry would change the records
		return
	}
	setRole := w.nextCommand(fork, &logv1.SetRoleOp{Name: user.Name, Role: role})
	fork.Apply(last.Applied+1, last.AppliedTerm, setRole)

	cmd := w.nextCommand(fork, op)
	cmd.Principal = user.Name
	cmd.Credential = &logv1.Credential{Key: user.Key}

	// The role limits the ports. Collecting the records is slow, so only the requests that may have ports get them.
	var withRole newest.Records
	mayPublishPorts := cmd.GetCreateVm().GetName() != "" || len(cmd.GetUpdateVm().GetSpec().NetworkInterfaces()) > 0
	if mayPublishPorts {
		withRole = newest.RecordsOf(fork)
	}
	resp := fork.Apply(last.Applied+2, last.AppliedTerm, cmd)

	if recovery := last.Recovery; recovery != nil && !recovery.Reviewed {
		role = noRole // each user is a stranger until the review
	}
	promise, why := checkRole(w.before, cmd, role, resp.Error)
	if promise == "" && withRole != nil {
		w.countAnswer(withRole, cmd, resp)
		promise, why = refusals.Check(withRole, cmd, resp.Error)
	}
	if promise != "" {
		w.FailRun(AnswersTrials, "after index %d: %s %v %s", last.Applied, client.OpName(cmd), op, why)
	}
}

// tryCommand applies an operation to a copy of a state, which has the records before.
func (w *env) tryCommand(fork *cluster.State, before newest.Records, op proto.Message) {
	last := fork.Meta()
	cmd := w.nextCommand(fork, op)
	resp := fork.Apply(last.Applied+1, last.AppliedTerm, cmd)
	w.countAnswer(before, cmd, resp)

	why := wrongAnswer(before, cmd, resp)
	if why == "" {
		why = w.wrongRecords(fork, before, last.Applied, cmd, resp)
	}
	if why != "" {
		w.FailRun(AnswersTrials, "after index %d: %s %v: %s", last.Applied, client.OpName(cmd), op, why)
	}
}

// wrongAnswer describes what is wrong with the answer to a trial, or returns "".
func wrongAnswer(before newest.Records, cmd *logv1.Command, resp *logv1.Response) string {
	// Package refusals leaves out validation. The VM that drawOp creates with a prefix is always valid.
	isPlainVM := cmd.GetCreateVm().GetNamePrefix() != ""
	if isPlainVM && resp.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_INVALID {
		return fmt.Sprint("is valid, and is refused: ", resp.Error)
	}

	if resp.Error == nil {
		if !hasRequestedValues(cmd, resp) || wrongTags(cmd, resp) != "" {
			return fmt.Sprint("has no effect: ", resp)
		}
	}
	_, why := refusals.Check(before, cmd, resp.Error)
	return why
}

// wrongRecords applies the audit "records" to what a trial has changed since an index, and describes a wrong field or returns "".
func (w *env) wrongRecords(fork *cluster.State, before newest.Records, since uint64, cmd *logv1.Command, resp *logv1.Response) string {
	entry := &recordsEntry{w: w.World, before: before, meta: fork.Meta(), node: fork.Node, cmd: cmd}
	if resp.Error == nil {
		entry.accepted = cmd
	}
	fork.Events(since, func(event *logv1.Event) bool {
		entry.events = append(entry.events, event)
		return true
	})

	// The removal of a node also affects the records that it has not changed.
	if entry.accepted.GetRemoveNode() != nil {
		if why := checkAllReferences(fork); why != "" {
			return why
		}
	}
	return entry.check(recordsChangedSince(fork, since))
}

func recordsChangedSince(state *cluster.State, index uint64) (changed []proto.Message) {
	delta, _ := state.Since(index, false)
	for _, vm := range delta.VMs { // a watch has the VMs as they are shown, which may change without their records
		if stored := state.VM(vm.Name); stored.Revision > index {
			changed = append(changed, stored)
		}
	}
	return slices.Concat(changed, asMessages(delta.Nodes), asMessages(delta.Volumes), asMessages(delta.Snapshots), asMessages(delta.Images))
}

func asMessages[M proto.Message](list []M) (all []proto.Message) {
	for _, m := range list {
		all = append(all, m)
	}
	return all
}
