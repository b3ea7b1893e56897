package session

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/client"
)

// The conditions that commands wait for most often.
const (
	VMStarted = blixardv1.VMCondition_VM_CONDITION_STARTED
	VMStopped = blixardv1.VMCondition_VM_CONDITION_STOPPED
	VMPaused  = blixardv1.VMCondition_VM_CONDITION_PAUSED
	VMDeleted = blixardv1.VMCondition_VM_CONDITION_DELETED
	VMBuilt   = blixardv1.VMCondition_VM_CONDITION_BUILT
	VMCopied  = blixardv1.VMCondition_VM_CONDITION_COPIED
)

// VMChange requests a change of a VM.
type VMChange func(requestID, name string) (*blixardv1.VM, error)

// VMGoal returns the conditions to wait for after a change, in their order.
type VMGoal func(changed *blixardv1.VM) []blixardv1.VMCondition

// Until returns a goal that is the same for all VMs.
func Until(conditions ...blixardv1.VMCondition) VMGoal {
	return func(*blixardv1.VM) []blixardv1.VMCondition { return conditions }
}

// ChangeVMs requests a change of each VM, waits for all of them, and shows them in one table.
func (s *Session) ChangeVMs(what string, names []string, prepare func(name string) error, request VMChange, goal VMGoal) error {
	return s.ChangeAll(names, prepare, func(id, name string) (*Change, error) {
		r, err := request(id, name)
		if err != nil {
			return nil, err
		}
		return s.NewVMChange(what, r, len(names) > 1, goal(r)...), nil
	})
}

// maxBatchDelay is the time after which the prepared VMs are created, so that they don't wait for the uploads of all others.
const maxBatchDelay = 200 * time.Millisecond

// CreateAll is ChangeVMs for several new VMs, which are sent in batches.
// explain may add details to the error of a request.
func (s *Session) CreateAll(
	names []string, prepare func(name string) (*blixardv1.CreateVMRequest, error), explain func(name string, err error) error, goal VMGoal,
) error {
	if err := s.checkRequestID(names); err != nil {
		return err
	}
	var requests []*blixardv1.CreateVMRequest
	results := map[string]client.Created{}
	sentAt := time.Now()
	for i, name := range names {
		if err := cmp.Or(s.parent.Err(), s.checkTimeLeft(name)); err != nil {
			results[name] = client.Created{Err: err}
		} else if request, err := prepare(name); err != nil {
			results[name] = client.Created{Err: err}
		} else {
			requests = append(requests, request)
		}
		if len(requests) == 0 || i < len(names)-1 && time.Since(sentAt) < maxBatchDelay {
			continue
		}
		for j, r := range s.CreateVMs(s.ctx, requests) {
			name := requests[j].Name
			if r.RequestID == "" {
				r.Err = cmp.Or(s.checkTimeLeft(name), r.Err)
			} else if r.Err != nil {
				r.Err = &failure.RequestError{ID: r.RequestID, Err: explain(name, r.Err)}
			}
			results[name] = r
		}
		requests = nil
		sentAt = time.Now()
	}
	var accepted []*Change
	err := s.ForEachName(names, func(name string) error {
		r := results[name]
		if r.Err == nil {
			c := s.NewVMChange("create", r.VM, true, goal(r.VM)...)
			accepted = append(accepted, c)
			c.name = name
			c.requestID = r.RequestID
		}
		return r.Err
	})
	return s.finishChanges(names, accepted, err)
}

// NewVMChange returns a change for ChangeAll that waits for some conditions. vm is the answer to the request.
func (s *Session) NewVMChange(what string, vm *blixardv1.VM, several bool, conditions ...blixardv1.VMCondition) *Change {
	w := s.VMWait(what, vm, conditions...)
	awaitsStart := slices.Contains(conditions, VMStarted) || slices.Contains(conditions, blixardv1.VMCondition_VM_CONDITION_BOOTED)
	if awaitsStart && vm.GetSpec().GetDeleteAfterEnd() {
		return s.startWithRm(w, vm, several)
	}
	return w.Change(func(bool) output.Result { return vmview.Result(w.last, several) })
}

// VMWait returns a wait for some conditions, one after the other. vm is the answer to the change.
func (s *Session) VMWait(what string, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) *Wait[*blixardv1.VM] {
	name := vm.GetName()
	w := &Wait[*blixardv1.VM]{last: vm, poller: poller{
		what: what + " " + name, state: vmview.Progress(vm), next: fmt.Sprintf("blixard vm get %s -o wide, or blixard vm explain %[1]s", name),
	}}
	w.get = func(maxWait time.Duration) error {
		for ; len(conditions) > 0; conditions = conditions[1:] {
			now, reached, err := s.CheckCondition(vm, conditions[0], maxWait)
			w.last = cmp.Or(now, w.last)
			if !reached {
				return err
			}
		}
		return nil
	}
	w.done = func() (string, bool, error) {
		s.ExtendTimeout(w.last.GetSpec().GetStopGrace().AsDuration() + time.Minute) // a guest may use all of its grace period
		if vmview.NeedsBuild(w.last) {
			s.ExtendTimeout(BuildTimeout)
		}
		if len(conditions) > 0 && conditions[0] == VMCopied {
			return s.CopyProgress(w.state, vmview.CopyProgress(w.last)), false, nil
		}
		return vmview.Progress(w.last), len(conditions) == 0, nil
	}
	var build *buildLines
	w.detail = func() string {
		if build == nil && vmview.NeedsBuild(w.last) {
			build = s.followBuild(name)
		}
		return build.progressSuffix()
	}
	w.close = func() { build.close() }
	return w
}

// CheckCondition waits for a condition for at most maxWait, and also returns the current state of the
// VM, or nil.
func (s *Session) CheckCondition(vm *blixardv1.VM, condition blixardv1.VMCondition, maxWait time.Duration) (now *blixardv1.VM, reached bool, err error) {
	r, err := s.API.VM.WaitVM(s.ctx, &blixardv1.WaitVMRequest{
		Name: vm.GetName(), Uid: vm.GetUid(), Revision: vm.GetRevision(), Condition: condition, Timeout: durationpb.New(maxWait)})
	if err == nil {
		return r, true, nil
	}
	detail := client.ErrorDetail(err)
	switch vocab.ErrorReasonOf(detail) {
	case vocab.ErrorTimedOut:
		now, _ = s.GetVM(vm.GetName()) // only for the progress: the next WaitVM reports an error
		return now, false, nil
	case vocab.ErrorNotFound:
		if condition == VMStopped && vm.GetSpec().GetDeleteAfterEnd() {
			return nil, true, nil
		}
		err = &failure.Failure{Code: failure.ExitConflict, What: "VM " + vm.GetName() + " is gone", Why: GoneReason}
	case vocab.ErrorFailedPrecondition:
		now, _ = s.GetVM(vm.GetName())
		// The API has one sentence for an error. Its first clause becomes the headline, which is only a matter of layout.
		what, why, _ := strings.Cut(detail.Message, ": ")
		f := &failure.Failure{Code: failure.ExitConflict, What: what, Why: output.ElideLines(why, 12), Next: detail.Advice}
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

// AwaitVM waits for a change of one VM, and shows the progress. vm is the answer to the change.
func (s *Session) AwaitVM(what string, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) (*blixardv1.VM, error) {
	return s.VMWait(what, vm, conditions...).Await(s)
}
