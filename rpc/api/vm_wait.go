package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	defaultWait = 30 * time.Second
	maxWait     = 10 * time.Minute
	// waitsPerPause is the ratio of the time that a wait has lasted to the pause before its next check.
	waitsPerPause = 16
)

func (s vmService) WaitVM(ctx context.Context, req *blixardv1.WaitVMRequest) (*blixardv1.VM, error) {
	timeout := defaultWait
	if req.Timeout != nil {
		timeout = req.Timeout.AsDuration()
	}
	if timeout < 0 || timeout > maxWait {
		return nil, apierr.Invalid("timeout", "the value is out of range", "use at most 10 min, and wait again")
	}
	name, container, refusal := vmspec.ParseContainerName(req.Name)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	start := time.Now()
	last := &blixardv1.VM{Name: req.Name, Uid: req.Uid}
	for {
		vm := view.VM(name)
		if record.Container(vm, container) == nil || !matchesFilter(vm.Uid, req.Uid) {
			return s.endWaitWithoutVM(waiting, view, req.Condition, last)
		}

		vm = view.WithDerivedStatus(vm)
		whole := resource.VMIn(view, vm)
		last = resource.Container(whole, container)
		vm = quotable(ctx, view, vm)
		isLagging := view.Revision() < req.Revision
		awaitsCopies := req.Condition == blixardv1.VMCondition_VM_CONDITION_COPIED && resource.IsCopyingVM(whole)
		if !isLagging && !awaitsCopies {
			done, refusal := resource.ContainerFulfils(vm, container, req.Condition, req.Revision)
			if done {
				done, refusal = resource.SystemFulfils(view, vm, req.Condition)
			}
			if done || refusal != nil {
				return last, apierr.From(refusal)
			}
		}

		// Most waits are short, so the pause grows with the wait.
		pause := min(time.Since(start)/waitsPerPause, watchPause)
		view, err = s.awaitChange(waiting, view, pause)
		if err != nil {
			hasTimedOut := waiting.Err() != nil || errors.Is(err, context.DeadlineExceeded)
			if hasTimedOut && ctx.Err() == nil {
				return nil, errWaitTimedOut(gate.Reduce(ctx, blixardv1connect.VMServiceWaitVMProcedure, last), timeout)
			}
			return nil, err
		}
	}
}

// endWaitWithoutVM returns the result of a wait for a VM that does not exist. last is the VM as the wait has last read it.
func (s vmService) endWaitWithoutVM(
	ctx context.Context, view *cluster.State, condition blixardv1.VMCondition, last *blixardv1.VM,
) (*blixardv1.VM, error) {
	endsWithDeletion := condition == blixardv1.VMCondition_VM_CONDITION_STOPPED && last.GetSpec().GetDeleteAfterEnd()
	if condition == blixardv1.VMCondition_VM_CONDITION_DELETED || endsWithDeletion {
		s.awaitDiskDeletion(ctx, view, last.Uid)
		return last, nil
	}
	return nil, apierr.NotFound("the VM "+last.Name+" does not exist, or has another uid", "")
}

func errWaitTimedOut(vm *blixardv1.VM, timeout time.Duration) error {
	message := fmt.Sprintf("the VM %s did not reach the condition within %s: %s, %s", vm.Name, timeout, vm.Status.Phase, vm.Status.Message)
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_TIMED_OUT, "", message, "wait again")
}

// diskDeletionWait limits the wait for the disks of a deleted VM, because a locked file or a hung disk can keep them.
const diskDeletionWait = 5 * time.Second

// awaitDiskDeletion waits until the responding hosts have deleted the own volumes of a VM that is gone. The client's
// next command may need their space, or may remove their host.
func (s vmService) awaitDiskDeletion(ctx context.Context, view *cluster.State, uid string) {
	ctx, cancel := context.WithTimeout(ctx, diskDeletionWait)
	defer cancel()

	isPending := func(v *logv1.ClusterVolume) bool { return v.IsDeleting() && record.Responds(view.Node(v.NodeId)) }
	for slices.ContainsFunc(view.OwnVolumes(&logv1.VM{Uid: uid}), isPending) {
		next, err := s.awaitChange(ctx, view, 0)
		if err != nil {
			return
		}
		view = next
	}
}

// awaitChange returns the local state once it has changed, but not before a pause.
func (s vmService) awaitChange(ctx context.Context, from *cluster.State, pause time.Duration) (*cluster.State, error) {
	if !ctxtime.Sleep(ctx, pause) {
		return nil, ctx.Err()
	}

	for {
		view, err := s.store.Await(ctx, from.Revision())
		if err != nil || ctx.Err() != nil {
			return nil, errors.Join(err, ctx.Err())
		}
		if view.Revision() > from.Revision() {
			return view, nil
		}
	}
}
