package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// This file has the sequential model of one VM name, with which checkers test what clients have seen.

// modelVM is the state of one VM name in the sequential model.
type modelVM struct {
	exists   bool
	deleting bool   // the VM may disappear at any moment
	uid      string // empty: created by an operation with an unknown outcome
	run      bool
	paused   bool
	gen      uint32 // the run generation
	spec     uint32 // the spec generation
}

// createdVM returns the state of a name after the creation of a VM.
func createdVM(uid string) modelVM {
	return modelVM{exists: true, uid: uid, run: true, gen: 1, spec: 1}
}

// mayBeGone reports whether the name may be free.
func (s modelVM) mayBeGone() bool { return !s.exists || s.deleting }

// mayHaveUID reports whether the VM has a uid, or an unknown one.
func (s modelVM) mayHaveUID(uid string) bool { return s.uid == "" || s.uid == uid }

func changesSpec(op *client.Operation) bool { return isOneOf(op.Verb, client.Update, client.Rollback) }
func changesPause(op *client.Operation) bool {
	return isOneOf(op.Verb, client.PauseVM, client.ResumeVM)
}
func startsVM(op *client.Operation) bool { return isOneOf(op.Verb, client.Start, client.Restart) }

func changesMigration(op *client.Operation) bool {
	return isOneOf(op.Verb, client.MigrateVM, client.CancelMigration, client.MigrateOffline)
}

func createsWithVolumes(op *client.Operation) bool {
	return op.Verb == client.Create && len(op.Spec.GetVolumes()) > 0
}

// HistoryModel is the sequential specification of one VM name. A VM that is being deleted disappears at
// an unknown time. The model treats it as permanently gone from the first response without it.
var HistoryModel = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{modelVM{}} },
	Step: func(state, input, output any) []any {
		vm, _ := output.(*logv1.VM)
		return state.(modelVM).step(input.(*client.Operation), vm)
	},
	DescribeOperation: func(input, _ any) string { return input.(*client.Operation).String() },
	DescribeState:     func(s any) string { return fmt.Sprintf("%+v", s) },
}).ToModel()

// step returns the states that may follow an operation that has returned vm, or none if that is impossible.
func (s modelVM) step(op *client.Operation, vm *logv1.VM) []any {
	switch {
	case op.Verb == client.RemoveLostNode && s.run: // the VM may have been bound to the lost host
		stopped := s
		stopped.run = false
		stopped.paused = false
		return []any{s, stopped}
	case op.Verb == client.RemoveLostNode:
		return []any{s}
	case op.Verb == client.Restored:
		return []any{modelVM{
			exists:   true,
			deleting: vm.Deleting,
			uid:      vm.Uid,
			run:      vm.Run,
			paused:   vm.GetPaused(),
			gen:      vm.RunGeneration,
			spec:     vm.SpecGeneration,
		}}
	case op.Verb == client.Get, op.Verb == client.List:
		return statesIf(s.stepRead(vm))
	case isUnanswered(op):
		return s.stepUnanswered(op)
	}
	return statesIf(s.stepAnswered(op, vm))
}

func statesIf(isPossible bool, s modelVM) []any {
	if !isPossible {
		return nil
	}
	return []any{s}
}

// stepUnanswered returns the states that may follow an operation whose outcome is unknown.
// They include s if the cluster may have refused the operation for a reason that the model can't see.
func (s modelVM) stepUnanswered(op *client.Operation) []any {
	unchanged := []any{s}
	maybeCreated := []any{s, createdVM("")}
	switch {
	case op.Verb == client.CloneVM && !s.mayBeGone():
		return unchanged
	case changesMigration(op):
		return unchanged
	case op.Verb == client.CloneVM: // the snapshot may not exist
		return maybeCreated
	case op.Verb == client.Create && s.deleting: // the old VM may be gone already
		return maybeCreated
	case op.Verb == client.Start && s.run: // the VM may have exited
		return []any{s, s.nextRun()}
	case op.Verb == client.RestoreSnapshot: // the snapshot may not exist, and a revert may include a rollback
		return []any{s, s.applyOp(op), s.applyOp(op).nextSpec()}
	case mayBeRefusedUnseen(op):
		return []any{s, s.applyOp(op)}
	}
	return []any{s.applyOp(op)}
}

// mayBeRefusedUnseen reports whether the cluster may refuse an operation for a reason that the model can't see.
func mayBeRefusedUnseen(op *client.Operation) bool {
	switch {
	case createsWithVolumes(op): // the volumes may be unavailable
		return true
	case startsVM(op): // the VM may have ended, and its host may be full
		return true
	case changesSpec(op) || changesPause(op): // the host may be full, or the VM migrating
		return true
	}
	return op.Condition.UID != "" // the condition may have failed
}

// stepRead reports whether a read may return vm, which may be nil, and returns the next state.
func (s modelVM) stepRead(vm *logv1.VM) (bool, modelVM) {
	if vm == nil {
		return s.mayBeGone(), modelVM{}
	}
	if !s.exists || !s.mayHaveUID(vm.Uid) || s.deleting != vm.Deleting {
		return false, s
	}

	hasSameDesiredState := s.run == vm.Run && s.paused == vm.GetPaused()
	hasSameGenerations := s.gen == vm.RunGeneration && s.spec == vm.SpecGeneration
	matches := hasSameDesiredState && hasSameGenerations
	if !s.deleting && !matches {
		return false, s
	}

	s.uid = vm.Uid
	return true, s
}

// applyOp returns the state after an operation takes effect.
func (s modelVM) applyOp(op *client.Operation) modelVM {
	switch {
	case op.Verb == client.Create && !s.exists:
		return createdVM("")
	case s.mayBeGone() || op.Verb == client.Create:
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
	case op.Verb == client.Start && !s.run:
		s.run = true
		s.gen++
	case op.Verb == client.Restart, op.Verb == client.RestoreSnapshot:
		s.run = true
		s.paused = false
		s.gen++
	}
	return s
}

// stepAnswered reports whether an operation's response is possible in this state, and returns the
// next state.
func (s modelVM) stepAnswered(op *client.Operation, vm *logv1.VM) (bool, modelVM) {
	if op.Error != nil && isOneOf(op.Verb, client.RestoreSnapshot, client.CloneVM) {
		return true, s // the error may be about the snapshot
	}
	if op.Error.GetCode() != logv1.ErrorCode_ERROR_CODE_UNSPECIFIED {
		return s.stepRefused(op)
	}

	switch op.Verb {
	case client.Create, client.CloneVM:
		isNew := vm != nil && vm.Uid != s.uid
		isInFirstRun := vm.GetRun() && vm.RunGeneration == 1 && vm.SpecGeneration == 1
		return s.mayBeGone() && isNew && isInFirstRun, createdVM(vm.GetUid())
	case client.Delete:
		if !s.exists || vm == nil || !s.mayHaveUID(vm.Uid) {
			return false, s
		}
		s.uid = vm.Uid
		s.deleting = true
		s.run = false
		return true, s
	}

	if op.Verb == client.Stop && s.deleting {
		return s.stepRead(vm)
	}

	pausesStoppedVM := changesPause(op) && !s.run
	if s.mayBeGone() || pausesStoppedVM {
		return false, s
	}

	// A VM that should run may have exited, which the model can't see. Start then begins another run.
	if op.Verb == client.Start && s.run && vm.GetRunGeneration() == s.gen+1 {
		return s.nextRun().stepRead(vm)
	}

	// A revert may include a rollback. The checker of updates tests that it is needed.
	next := s.applyOp(op)
	if op.Verb == client.RestoreSnapshot && vm.GetSpecGeneration() == next.spec+1 {
		next = next.nextSpec()
	}
	return next.stepRead(vm)
}

// stepRefused reports whether an operation's error is possible in this state, and returns the next state.
func (s modelVM) stepRefused(op *client.Operation) (bool, modelVM) {
	switch op.Error.Code {
	case logv1.ErrorCode_ERROR_CODE_NOT_FOUND:
		return s.mayBeGone(), modelVM{}
	case logv1.ErrorCode_ERROR_CODE_CONFLICT: // checkConditions checks that the conflict is real
		return s.exists && op.Condition.UID != "", s
	case logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS:
		return op.Verb == client.Create && s.exists, s
	case logv1.ErrorCode_ERROR_CODE_INTERNAL:
		return op.Error.Reason == text.RequestHitBug.Name && strings.Contains(op.Error.Message, world.InjectedPanic), s
	case logv1.ErrorCode_ERROR_CODE_INVALID:
		return s.mayBeInvalid(op), s
	case logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION:
		// This refusal does not depend on the VM. The checker refusals tests that it is true.
		if op.Error.Reason == text.FieldNeedsClusterVersion.Name {
			return true, s
		}

		// Another VM has one of the volumes or domains, and the name is free. The checker refusals tests that.
		isAboutDomain := op.Error.Reason == text.DomainIsClaimed.Name || op.Error.Reason == text.DomainOfOtherProject.Name
		isDomainTaken := op.Verb == client.Create && isAboutDomain
		if createsWithVolumes(op) || isDomainTaken {
			return s.mayBeGone(), modelVM{}
		}
		return s.mayFailPrecondition(op), s
	}
	return false, s
}

// mayBeInvalid reports whether a request that was valid for its client may have become invalid, as its error says.
func (s modelVM) mayBeInvalid(op *client.Operation) bool {
	reason := op.Error.Reason
	switch {
	case op.Verb == client.Start && reason == text.DiskNotMissing.Name: // the disk was found, or given up already
		return s.exists
	case changesSpec(op) && reason == text.DiskChanged.Name: // another client has added a disk
		return s.exists
	case changesSpec(op) && excludesCopies(op.Error): // the checker effects tests that the VM has copies
		return s.exists
	case isOneOf(reason, text.LeaseTooShort.Name, text.LeaseTooLong.Name): // the cluster's leases have changed
		return op.Verb == client.Create || changesSpec(op)
	}
	return false
}

// startRefusals are the reasons why the servers may not admit a start. The checker effects tests that they are true.
var startRefusals = []string{
	text.StartWithoutDisk.Name, text.DiskMayReturn.Name, text.StartDoesNotFit.Name, text.VolumeWritten.Name, text.PortIsPublished.Name,
}

// mayFailPrecondition reports whether the state of the VM may be the cause of an operation's error.
func (s modelVM) mayFailPrecondition(op *client.Operation) bool {
	reason := op.Error.Reason
	isMigrating := isOneOf(reason, text.VMMoving.Name, text.VMMoveIsEnding.Name)

	switch {
	case isOneOf(op.Verb, client.Stop, client.Delete): // both are always accepted, even during a deletion
		return false
	case isMigrating && op.Verb != client.Create: // a migrating VM can't be changed or paused
		return s.exists
	case changesMigration(op): // the model has no migrations
		return s.exists
	case startsVM(op) && slices.Contains(startRefusals, reason):
		return s.exists
	case s.deleting:
		return true
	case changesSpec(op): // the new spec doesn't fit the host, or a rollback has no earlier spec
		return s.exists
	case changesPause(op): // a stopped VM can't be paused or resumed
		return s.exists && !s.run
	}
	return false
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
