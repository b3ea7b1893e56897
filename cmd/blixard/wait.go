package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

const (
	vmStarted = blixardv1.VMCondition_VM_CONDITION_STARTED
	vmStopped = blixardv1.VMCondition_VM_CONDITION_STOPPED
	vmPaused  = blixardv1.VMCondition_VM_CONDITION_PAUSED
	vmDeleted = blixardv1.VMCondition_VM_CONDITION_DELETED
	vmBuilt   = blixardv1.VMCondition_VM_CONDITION_BUILT
)

// vmResponse is the answer to a change of a VM.
type vmResponse = *blixardv1.VM

// vmChange requests a change of a VM.
type vmChange func(requestID, name string) (vmResponse, error)

// vmGoal returns the conditions to wait for after a change, in their order.
type vmGoal func(changed *blixardv1.VM) []blixardv1.VMCondition

// untilConditions returns a goal that is the same for all VMs.
func untilConditions(conditions ...blixardv1.VMCondition) vmGoal {
	return func(*blixardv1.VM) []blixardv1.VMCondition { return conditions }
}

// changeVMs requests a change of each VM, waits for all of them, and shows them in one table.
func (s *session) changeVMs(what string, names []string, prepare func(name string) error, ask vmChange, goal vmGoal) error {
	return s.changeAll(names, prepare, func(id, name string) (*acceptedChange, error) {
		r, err := ask(id, name)
		if err != nil {
			return nil, err
		}
		w := s.vmWait(what, r, goal(r)...)
		return &acceptedChange{wait: &w.wait, show: func() commandOutput { return vmResult(w.last, len(names) > 1) }}, nil
	})
}

// vmResult returns the output for a VM. Notes are omitted if it is one of several.
func vmResult(vm *blixardv1.VM, several bool) commandOutput {
	if several {
		return commandOutput{message: vm, table: vmTable([]*blixardv1.VM{vm}, time.Now())}
	}
	return commandOutput{message: vm, table: vmDetails(vm)}
}

// vmWait returns a wait for some conditions, one after the other. vm is the answer to the change.
func (s *session) vmWait(what string, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) *waitFor[*blixardv1.VM] {
	name := vm.GetName()
	w := &waitFor[*blixardv1.VM]{last: vm, wait: wait{what: what + " " + name, next: fmt.Sprintf("blixard vm get %s -o wide, or blixard vm explain %s", name, name)}}
	w.state = progressText(vm)
	w.get = func(patience time.Duration) error {
		for ; len(conditions) > 0; conditions = conditions[1:] {
			now, reached, err := s.checkCondition(vm, conditions[0], patience)
			if w.last = cmp.Or(now, w.last); !reached {
				return err
			}
		}
		return nil
	}
	w.done = func() (string, bool, error) {
		if needsBuild(w.last) {
			s.extendTimeout(buildTimeout)
		}
		return progressText(w.last), len(conditions) == 0, nil
	}
	var build *buildLines
	w.detail = func() string {
		if build == nil && needsBuild(w.last) {
			build = s.followBuild(name)
		}
		return build.progressSuffix()
	}
	w.close = func() { build.close() }
	return w
}

// checkCondition waits for a condition for at most patience. checkCondition also returns the current
// state of the VM, or nil.
func (s *session) checkCondition(vm *blixardv1.VM, condition blixardv1.VMCondition, patience time.Duration) (now *blixardv1.VM, reached bool, err error) {
	r, err := s.API.VM.WaitVM(s.ctx, &blixardv1.WaitVMRequest{
		Name: vm.GetName(), Uid: vm.GetUid(), Revision: vm.GetRevision(), Condition: condition, Timeout: durationpb.New(patience)})
	if err == nil {
		return r, true, nil
	}
	detail := client.ErrorDetail(err)
	switch detail.GetReason() {
	case "TimedOut":
		now, _ = s.getVM(vm.GetName()) // only for the progress: the next WaitVM reports an error
		return now, false, nil
	case "NotFound":
		err = &failure.Failure{Code: failure.ExitConflict, What: "VM " + vm.GetName() + " is gone", Why: errGone.Error()}
	case "FailedPrecondition":
		now, _ = s.getVM(vm.GetName())
		what, why, _ := strings.Cut(detail.Message, ": ")
		f := &failure.Failure{Code: failure.ExitConflict, What: what, Why: elideLines(why, 12), Next: detail.Advice}
		if hasFailedSince(now, vm.GetRevision()) {
			f.Code = failure.ExitError
		}
		err = f
	}
	return now, false, err
}

// hasFailedSince reports whether a VM or its build is failing, or a migration since a revision has failed.
func hasFailedSince(vm *blixardv1.VM, revision uint64) bool {
	st := vm.GetStatus()
	return st.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED || st.GetBuild().GetMessage() != "" ||
		st.GetMigration().GetState() == blixardv1.MigrationState_MIGRATION_STATE_FAILED && st.GetMigration().GetId() >= revision
}

// awaitVM waits for a change of one VM, and shows the progress. vm is the answer to the change.
func (s *session) awaitVM(what string, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) (*blixardv1.VM, error) {
	return awaitChange(s, s.vmWait(what, vm, conditions...))
}

var errGone = errors.New("it was deleted during the wait")

// isTimeUp reports whether err only means that the session has timed out or was canceled. A call can
// notice the deadline shortly before the context does.
func (s *session) isTimeUp(err error) bool {
	at, ok := s.ctx.Deadline()
	return s.ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded ||
		ok && time.Until(at) < 20*time.Millisecond
}

// progressThrottle throttles progress where a line cannot be overwritten, as in the log of a script. A text is
// printed once, after it has been unchanged for 3 seconds.
type progressThrottle struct {
	text    string
	since   time.Time
	printed bool
}

func (w *progressThrottle) shouldPrint(text string, now time.Time) bool {
	if text != w.text {
		*w = progressThrottle{text: text, since: now}
	}
	if w.printed || now.Sub(w.since) < 3*time.Second {
		return false
	}
	w.printed = true
	return true
}
