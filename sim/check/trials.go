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

func (w *env) subscribeTrials() {
	r := chance.Stream(w.Config.Seed, "trials")
	seen := uint64(0)
	on(w, func(f world.StateFollowed) {
		if index := f.State.Revision(); !f.Gap && index == w.Newest.Index && index != seen {
			if seen = index; r.IntN(entriesPerTrial+len(w.Newest.VMs)/20) == 0 {
				w.checks["trials"]++
				if users := f.State.Users(); len(users) > 0 && r.IntN(4) == 0 {
					role := chance.Pick(r, logv1.Role_ROLE_VIEWER, logv1.Role_ROLE_OPERATOR, logv1.Role_ROLE_EDITOR, logv1.Role_ROLE_EDITOR)
					w.tryCommandAs(f.State.Freeze(), drawOp(r, f.State), chance.Pick(r, users...), role)
				} else if r.IntN(8) > 0 || !w.tryLateStart(r, f.State) {
					w.tryCommand(f.State.Freeze(), w.before, drawOp(r, f.State))
				}
			}
		}
	})
}

// drawOp returns an operation on an existing resource.
func drawOp(r *rand.Rand, s *cluster.State) proto.Message {
	if r.IntN(5) == 0 {
		return drawNetworkOp(r, s)
	}
	toss := func() bool { return r.IntN(2) == 0 }
	node := chance.Pick(r, slices.Collect(s.Nodes)...).Name
	ops := []proto.Message{
		&logv1.RemoveNodeOp{Name: node}, &logv1.RemoveNodeOp{Name: node, Lost: true, Evict: toss(), Off: toss()},
		&logv1.CordonOp{Name: node, Cordoned: toss()}, &logv1.DrainOp{Name: node, StopLocal: toss(), Parallel: r.Uint32N(3)},
		&logv1.ConfirmOffOp{Name: node},
		&logv1.CreateVMOp{NamePrefix: "trial-", Spec: client.PlainVM(), Stopped: toss()},
		&logv1.CreateVolumeOp{Name: "trial", Spec: &logv1.VolumeSpec{SizeMib: 1 << r.IntN(22)}, Host: chance.Pick(r, "", node), Written: toss()},
		&logv1.PutSecretOp{Name: "trial", Encrypted: []byte(chance.Pick(r, "present", "retired"))},
	}
	if secret := pickRecord(r, slices.Values(s.Secrets())); secret != nil {
		ops = append(ops, &logv1.DeleteSecretOp{Name: secret.Name})
	}
	if vm := pickVM(r, s, func(*logv1.VM) bool { return true }); vm != nil {
		name := vm.Name
		grace := chance.Pick(r, nil, new(uint32(500)))
		ops = append(ops,
			&logv1.PowerOp{Name: name, Run: true, Restart: toss(), AwaitClient: toss()}, &logv1.PowerOp{Name: name, StopGraceMs: grace},
			&logv1.PauseOp{Name: name, Paused: toss()}, &logv1.DeleteVMOp{Name: name, Volumes: toss(), KeepDisks: toss(), StopGraceMs: grace},
			&logv1.MigrateVMOp{Name: name, Offline: toss(), To: chance.Pick(r, "", node)}, &logv1.CancelMigrationOp{Name: name},
			&logv1.RollbackVMOp{Name: name, SpecGeneration: vm.SpecGeneration}, &logv1.CreateSnapshotOp{Name: "trial", Vm: name},
			&logv1.TagOnlyOp{Kind: logv1.Kind_KIND_VM, Name: name}, &logv1.RollbackVMOp{Name: name},
			&logv1.UpdateVMOp{Name: name, Merge: true, Fields: []string{"memory_bytes"}, Spec: &blixardv1.VMSpec{MemoryBytes: (100 << r.IntN(10)) * blixardv1.MiB}})
		if len(vm.Volumes) > 0 {
			ops = append(ops, &logv1.PowerOp{Name: name, Run: true, NewDisks: []string{cmp.Or(chance.Pick(r, vm.Volumes...).OwnDisk, "data")}})
		}
	}
	if v := pickRecord(r, s.Volumes); v != nil {
		ops = append(ops, &logv1.DeleteVolumeOp{Name: v.Name}, &logv1.GrowVolumeOp{Name: v.Name, SizeMib: v.Spec.SizeMib + r.Uint64N(3) - 1},
			&logv1.TagOnlyOp{Kind: logv1.Kind_KIND_VOLUME, Name: v.Name}, &logv1.GrowVolumeOp{Name: v.Name, SizeMib: 1 << r.IntN(22)},
			&logv1.SetCopiesOp{Name: v.Name, Copies: 1 + r.Uint32N(3)}, &logv1.RecoverVolumeOp{Name: v.Name, From: node},
			&logv1.VerifyVolumeOp{Name: v.Name}, &logv1.RepairVolumeOp{Name: v.Name, From: node})
	}
	if p := pickRecord(r, s.Snapshots); p != nil {
		ops = append(ops, &logv1.DeleteSnapshotOp{Name: p.Name}, &logv1.RestoreSnapshotOp{Name: p.Name},
			&logv1.TagOnlyOp{Kind: logv1.Kind_KIND_SNAPSHOT, Name: p.Name})
	}
	if a := pickRecord(r, s.Artifacts); a != nil {
		ops = append(ops, &logv1.TagOnlyOp{Kind: logv1.Kind_KIND_IMAGE, Name: a.Digest})
	}
	return chance.Pick(r, ops...)
}

// pickRecord returns a random element of a sequence, or nil.
func pickRecord[T any](r *rand.Rand, all func(func(*T) bool)) *T {
	if list := slices.Collect(all); len(list) > 0 {
		return chance.Pick(r, list...)
	}
	return nil
}

// nextCommand returns the command of an operation, for the next entry of a state.
func (w *env) nextCommand(s *cluster.State, op proto.Message) *logv1.Command {
	cmd := client.NewOperation(op).Command
	cmd.RequestId = fmt.Sprintf("%d-%032x", s.Revision(), 0)
	cmd.Principal = "trial"
	cmd.PayloadHash = []byte{1}
	cmd.LoggedTime = s.Meta().LoggedTime + 1
	cmd.WallTime = w.Now
	if cmd.GetTagOnly() != nil {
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
	fork.Apply(last.Applied+1, last.AppliedTerm, w.nextCommand(fork, &logv1.SetRoleOp{Name: user.Name, Role: role}))
	cmd := w.nextCommand(fork, op)
	cmd.Principal = user.Name
	cmd.Credential = &logv1.Credential{Key: user.Key}
	var withRole newest.Records
	if cmd.GetCreateVm().GetName() != "" || len(cmd.GetUpdateVm().GetSpec().NetworkInterfaces()) > 0 { // the role limits the ports
		withRole = newest.RecordsOf(fork)
	}
	resp := fork.Apply(last.Applied+2, last.AppliedTerm, cmd)
	if recovery := last.Recovery; recovery != nil && !recovery.Reviewed {
		role = 0 // each user is a stranger until the review
	}
	promise, why := checkRole(w.before, cmd, role, resp.Error)
	if promise == "" && withRole != nil {
		w.countRefusal(resp)
		promise, why = refusals.Check(withRole, cmd, resp.Error)
	}
	if promise != "" {
		w.FailRun(AnswersTrials, "after index %d: %s %v %s", last.Applied, client.OpName(cmd), op, why)
	}
}

func (w *env) countRefusal(resp *logv1.Response) {
	if resp.Error != nil {
		w.CountEvent("Refused" + resp.Error.Reason)
	}
}

// tryCommand applies an operation to a copy of a state, which has the records before.
func (w *env) tryCommand(fork *cluster.State, before newest.Records, op proto.Message) {
	last := fork.Meta()
	cmd := w.nextCommand(fork, op)
	resp := fork.Apply(last.Applied+1, last.AppliedTerm, cmd)
	e := &recordsEntry{before: before, meta: fork.Meta(), node: fork.Node, cmd: cmd}
	w.countRefusal(resp)
	_, why := refusals.Check(e.before, cmd, resp.Error)
	if resp.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_INVALID && cmd.GetCreateVm().GetNamePrefix() != "" { // package refusals leaves out validation
		why = fmt.Sprint("is valid, and is refused: ", resp.Error)
	} else if resp.Error == nil {
		e.accepted = cmd
		if !hasRequestedValues(cmd, resp) || tagsMismatch(cmd, resp) != "" {
			why = fmt.Sprint("has no effect: ", resp)
		}
	}
	var changed []proto.Message
	news, _ := fork.Since(last.Applied, false)
	for _, vm := range news.VMs {
		if stored := fork.VM(vm.Name); stored.Revision > last.Applied {
			changed = append(changed, stored)
		}
	}
	changed = slices.Concat(changed, trialMessages(news.Nodes), trialMessages(news.Volumes), trialMessages(news.Snapshots), trialMessages(news.Images))
	fork.Events(last.Applied, func(v *logv1.Event) bool { e.events = append(e.events, v); return true })
	if why == "" && resp.Error == nil && cmd.GetRemoveNode() != nil {
		why = checkChangedRecords(fork)
	}
	if why == "" {
		why = e.check(changed)
	}
	if why != "" {
		w.FailRun(AnswersTrials, "after index %d: %s %v: %s", last.Applied, client.OpName(cmd), op, why)
	}
}

func trialMessages[M proto.Message](list []M) (all []proto.Message) {
	for _, m := range list {
		all = append(all, m)
	}
	return all
}
