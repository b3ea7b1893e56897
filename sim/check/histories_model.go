package check

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/trace"
)

// This file has the sequential model of one VM name, with which checkers test what clients have seen.

// HistoriesByName returns the history of each VM name, in porcupine's format.
func HistoriesByName(history []*client.Operation) map[string][]porcupine.Operation {
	byName := map[string][]porcupine.Operation{}
	add := func(name string, op *client.Operation, seen *logv1.VM) {
		ret := op.Return
		if op.Unknown || ret == 0 || op.Verb == client.RemoveLostNode { // RemoveLostNode stops the host's VMs at a later time
			ret = math.MaxInt64
		}
		byName[name] = append(byName[name], porcupine.Operation{
			ClientId: op.Client, Input: op, Output: seen, Call: op.Call, Return: ret,
		})
	}
	names := map[string]bool{}
	for _, op := range history {
		// An operator may delete the VMs of explorers.
		if op.Verb < client.AddNode && op.Verb != client.List && op.Verb != client.StaleGet && !client.IsExplored(op.Name) {
			names[op.Name] = true
		}
	}
	for _, op := range history {
		switch {
		case op.Verb == client.RemoveLostNode && op.Error == nil:
			for _, name := range slices.Sorted(maps.Keys(names)) {
				add(name, op, nil)
			}
		case op.Verb.IsRead() && (op.Unknown || op.Return == 0), op.Verb == client.StaleGet, op.Verb >= client.AddNode:
		case op.Verb == client.List:
			seen := map[string]*logv1.VM{}
			for _, vm := range op.VMs {
				seen[vm.Name] = vm
			}
			for _, name := range slices.Sorted(maps.Keys(names)) {
				add(name, op, seen[name])
			}
		case names[op.Name]:
			add(op.Name, op, op.VM)
		}
	}
	return byName
}

// modelVM is the state of one VM name in the sequential model.
type modelVM struct {
	exists   bool
	deleting bool   // the VM may disappear at any moment
	uid      string // empty: created by an operation with an unknown outcome
	run      bool
	paused   bool
	gen      uint32
	spec     uint32
}

// HistoryModel is the sequential specification of one VM name. A VM that is being deleted disappears at
// an unknown time. The model treats it as permanently gone from the first response without it.
var HistoryModel = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{modelVM{}} },
	Step: func(state, input, output any) []any {
		s := state.(modelVM)
		op := input.(*client.Operation)
		vm, _ := output.(*logv1.VM)
		if op.Verb == client.RemoveLostNode && s.run { // the VM may have been bound to the lost host
			stopped := s
			stopped.run = false
			stopped.paused = false
			return []any{s, stopped}
		}
		if op.Verb == client.RemoveLostNode {
			return []any{s}
		}
		if op.Verb == client.Restored {
			return []any{modelVM{
				exists: true, deleting: vm.Deleting, uid: vm.Uid, run: vm.Run, paused: userPaused(vm), gen: vm.RunGeneration, spec: vm.SpecGeneration,
			}}
		}
		if op.Verb == client.Get || op.Verb == client.List {
			return statesIf(s.stepRead(vm))
		}
		if op.Unknown || op.Return == 0 {
			if op.Verb == client.RestoreSnapshot { // the snapshot may not exist
				return []any{s, s.applyOp(op), s.applyOp(op).nextSpec()}
			}
			if op.Verb == client.CloneVM && s.exists && !s.deleting {
				return []any{s}
			}
			if op.Verb == client.CloneVM {
				return []any{s, modelVM{exists: true, run: true, gen: 1, spec: 1}}
			}
			if op.Verb == client.Create && s.deleting { // the old VM may be gone already
				return []any{s, modelVM{exists: true, run: true, gen: 1, spec: 1}}
			}
			if op.Verb == client.Create && len(op.Spec.GetVolumes()) > 0 { // the volumes may be unavailable
				return []any{s, s.applyOp(op)}
			}
			if op.Verb == client.Start && s.run { // the VM may have exited
				return []any{s, s.nextRun()}
			}
			if op.Verb == client.Start || op.Verb == client.Restart { // the VM may have ended, and its host may be full
				return []any{s, s.applyOp(op)}
			}
			if op.Verb == client.MigrateVM || op.Verb == client.CancelMigration || op.Verb == client.MigrateOffline {
				return []any{s}
			}
			// The host may be full, or the VM migrating.
			if op.Verb == client.Update || op.Verb == client.Rollback || op.Verb == client.PauseVM || op.Verb == client.ResumeVM {
				return []any{s, s.applyOp(op)}
			}
			if op.Condition.UID != "" { // the condition may have failed
				return []any{s, s.applyOp(op)}
			}
			return []any{s.applyOp(op)}
		}
		return statesIf(s.stepAnswered(op, vm))
	},
	DescribeOperation: func(input, _ any) string { return input.(*client.Operation).String() },
	DescribeState:     func(s any) string { return fmt.Sprintf("%+v", s) },
}).ToModel()

func statesIf(ok bool, s modelVM) []any {
	if !ok {
		return nil
	}
	return []any{s}
}

// stepRead reports whether a read may return vm, which may be nil, and returns the next state.
func (s modelVM) stepRead(vm *logv1.VM) (bool, modelVM) {
	if vm == nil {
		return !s.exists || s.deleting, modelVM{}
	}
	if !s.exists || s.uid != "" && s.uid != vm.Uid || s.deleting != vm.Deleting {
		return false, s
	}
	if !s.deleting && (s.run != vm.Run || s.paused != userPaused(vm) || s.gen != vm.RunGeneration || s.spec != vm.SpecGeneration) {
		return false, s
	}
	s.uid = vm.Uid
	return true, s
}

// applyOp returns the state after an operation takes effect.
func (s modelVM) applyOp(op *client.Operation) modelVM {
	switch {
	case op.Verb == client.Create && !s.exists:
		return modelVM{exists: true, run: true, gen: 1, spec: 1}
	case !s.exists || s.deleting || op.Verb == client.Create:
		return s
	case op.Verb == client.Delete:
		s.deleting = true
		s.run = false
	case op.Verb == client.Stop:
		s.run = false
		s.paused = false
	case op.Verb == client.PauseVM:
		s.paused = s.run
	case op.Verb == client.ResumeVM:
		s.paused = false
	case op.Verb == client.Update, op.Verb == client.Rollback && s.spec > 1:
		s.spec++
	case op.Verb == client.Start && !s.run, op.Verb == client.Restart, op.Verb == client.RestoreSnapshot:
		s.run = true
		s.paused = s.paused && op.Verb == client.Start
		s.gen++
	}
	return s
}

// startRefusals are the reasons why the servers may not admit a start. The checker effects tests that they are true.
var startRefusals = []string{text.StartWithoutDisk.Name, text.StartDoesNotFit.Name, text.VolumeWritten.Name, text.PortIsPublished.Name}

// stepAnswered reports whether an operation's response is possible in this state, and returns the
// next state.
func (s modelVM) stepAnswered(op *client.Operation, vm *logv1.VM) (bool, modelVM) {
	if op.Error != nil && (op.Verb == client.RestoreSnapshot || op.Verb == client.CloneVM) {
		return true, s // the error may be about the snapshot
	}
	switch op.Error.GetCode() {
	case logv1.ErrorCode_ERROR_CODE_UNSPECIFIED:
	case logv1.ErrorCode_ERROR_CODE_NOT_FOUND:
		return !s.exists || s.deleting, modelVM{}
	case logv1.ErrorCode_ERROR_CODE_CONFLICT: // checkConditions checks that the conflict is real
		return s.exists && op.Condition.UID != "", s
	case logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS:
		return op.Verb == client.Create && s.exists, s
	case logv1.ErrorCode_ERROR_CODE_INVALID: // the cluster's leases have changed
		if op.Verb == client.Start && op.Error.Reason == text.DiskNotMissing.Name { // the disk was found, or given up already
			return s.exists, s
		}
		// Another client has added a disk.
		if (op.Verb == client.Update || op.Verb == client.Rollback) && op.Error.Reason == text.DiskChanged.Name {
			return s.exists, s
		}
		// The checker effects tests that the VM has copies.
		if (op.Verb == client.Update || op.Verb == client.Rollback) && excludesCopies(op.Error) {
			return s.exists, s
		}
		outside := op.Error.Reason == text.LeaseTooShort.Name || op.Error.Reason == text.LeaseTooLong.Name
		return outside && (op.Verb == client.Create || op.Verb == client.Update || op.Verb == client.Rollback), s
	case logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION:
		// Valid reasons:
		//   - The new spec doesn't fit the host, or a rollback has no earlier spec.
		//   - A stopped VM can't be paused or resumed.
		//   - A migrating VM can't be changed or paused.
		if (op.Error.Reason == text.BusyMoving.Name || op.Error.Reason == text.VolumesWhileMoving.Name) && op.Verb != client.Create && op.Verb != client.Delete {
			return s.exists, s
		}
		if op.Verb == client.MigrateVM || op.Verb == client.CancelMigration || op.Verb == client.MigrateOffline {
			return s.exists, s
		}
		if (op.Verb == client.Start || op.Verb == client.Restart) && slices.Contains(startRefusals, op.Error.Reason) {
			return s.exists, s
		}
		if op.Verb == client.Create && len(op.Spec.GetVolumes()) > 0 { // another VM uses one of the volumes
			return !s.exists || s.deleting, modelVM{}
		}
		return s.deleting ||
			s.exists && (op.Verb == client.Update || op.Verb == client.Rollback || (op.Verb == client.PauseVM || op.Verb == client.ResumeVM) && !s.run), s
	default:
		return false, s
	}
	switch op.Verb {
	case client.Create, client.CloneVM:
		ok := (!s.exists || s.deleting) && vm != nil && vm.Uid != s.uid && vm.Run && vm.RunGeneration == 1 && vm.SpecGeneration == 1
		return ok, modelVM{exists: true, uid: vm.GetUid(), run: true, gen: 1, spec: 1}
	case client.Delete:
		if !s.exists || vm == nil || s.uid != "" && vm.Uid != s.uid {
			return false, s
		}
		s.uid = vm.Uid
		s.deleting = true
		s.run = false
		return true, s
	}
	if !s.exists || s.deleting || (op.Verb == client.PauseVM || op.Verb == client.ResumeVM) && !s.run {
		return false, s
	}
	// A VM that should run may have exited, which the model can't see. Start then begins another run.
	if op.Verb == client.Start && s.run && vm.GetRunGeneration() == s.gen+1 {
		s = s.nextRun()
	} else {
		s = s.applyOp(op)
	}

	// A revert may include a rollback. The checker of updates tests that it is needed.
	if op.Verb == client.RestoreSnapshot && vm.GetSpecGeneration() == s.spec+1 {
		s = s.nextSpec()
	}
	return s.stepRead(vm)
}

// nextSpec returns the state after a rollback, which requires an earlier spec.
func (s modelVM) nextSpec() modelVM {
	if s.spec > 1 {
		s.spec++
	}
	return s
}

func (s modelVM) nextRun() modelVM {
	s.gen++
	return s
}

// historyText returns a line for each operation.
func historyText(ops []porcupine.Operation) string {
	var s string
	slices.SortFunc(ops, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
	for _, o := range ops {
		end := "never"
		if o.Return != math.MaxInt64 {
			end = trace.FormatTime(o.Return)
		}
		op := o.Input.(*client.Operation)
		text := op.String()
		if op.Verb == client.List {
			one := *op
			one.Verb = client.Get
			one.VM = nil
			one.VM, _ = o.Output.(*logv1.VM)
			text = one.String() + " (of a List)"
		}
		s += fmt.Sprintf("  %s to %s  %s\n", trace.FormatTime(o.Call), end, text)
	}
	return s
}

// userPaused reports whether a VM was paused outside a session.
func userPaused(vm *logv1.VM) bool { return vm.GetPaused() && vm.GetPauseSession() == 0 }

// provesLinearizable reports whether a name's history fits the sequential model in log order. A
// false result proves nothing. executed has the log index of each request.
func provesLinearizable(executed map[string]uint64, ops []porcupine.Operation) bool {
	type step struct {
		at   uint64
		read bool
		op   porcupine.Operation
	}
	var steps []step
	for _, o := range ops {
		op := o.Input.(*client.Operation)
		at := op.Revision
		if op.Unknown || op.Return == 0 {
			if at = executed[op.Key]; at == 0 {
				continue // no execution was observed
			}
		}
		if at == 0 {
			return false
		}
		steps = append(steps, step{at, op.Verb.IsRead(), o})
	}
	slices.SortStableFunc(steps, func(a, b step) int {
		if c := cmp.Compare(a.at, b.at); c != 0 || a.read == b.read {
			return cmp.Or(c, cmp.Compare(a.op.Call, b.op.Call))
		}
		if a.read {
			return 1
		}
		return -1
	})
	state := HistoryModel.Init()
	asked := int64(math.MinInt64)
	for _, s := range steps {
		if s.op.Return < asked {
			return false
		}
		asked = max(asked, s.op.Call)
		ok, next := HistoryModel.Step(state, s.op.Input, s.op.Output)
		if !ok {
			return false
		}
		state = next
	}
	return true
}
