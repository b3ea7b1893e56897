package rpc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

const (
	defaultWait = 30 * time.Second
	maxWait     = 10 * time.Minute
)

func (s vmService) WaitVM(ctx context.Context, req *blixardv1.WaitVMRequest) (*blixardv1.VM, error) {
	vm, err := s.waitForCondition(ctx, req)
	return toResponse(vm, "", err)
}

func (s vmService) waitForCondition(ctx context.Context, m *blixardv1.WaitVMRequest) (*blixardv1.VM, error) {
	timeout := defaultWait
	if m.Timeout != nil {
		timeout = m.Timeout.AsDuration()
	}
	if timeout < 0 || timeout > maxWait {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "timeout", "the value is out of range", "use at most 10 min, and wait again")
	}
	if err := refusalError(vmspec.ValidateName(m.Name)); err != nil {
		return nil, err
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return nil, err
	}
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(s.stopping, cancel)()

	last := &blixardv1.VM{Name: m.Name, Uid: m.Uid}
	for ; err == nil; view, err = s.changedView(waiting, view) {
		vm := view.VM(m.Name)
		if vm == nil || m.Uid != "" && m.Uid != vm.Uid {
			if m.Condition == blixardv1.VMCondition_VM_CONDITION_DELETED {
				return last, nil
			}
			return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", "the VM "+m.Name+" does not exist, or has another uid", "")
		}
		vm = view.Shown(vm)
		last = resource.VM(vm, nameIn(view))
		if view.Revision() < m.Revision {
			continue
		}
		if done, refusal := resource.Fulfils(vm, m.Condition, m.Revision); done || refusal != nil {
			return last, refusalError(refusal)
		}
	}
	switch {
	case s.stopping.Err() != nil:
		return nil, s.stoppingError()
	case ctx.Err() != nil || waiting.Err() == nil && !errors.Is(err, context.DeadlineExceeded):
		return nil, err
	}
	return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_TIMED_OUT, "",
		fmt.Sprintf("the VM %s did not reach the condition within %s: %s, %s", m.Name, timeout, last.Status.Phase, last.Status.Message), "wait again")
}

// changedView returns the local state once it has changed.
func (s *Server) changedView(ctx context.Context, from *cluster.State) (*cluster.State, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(watchPause):
	}
	for {
		view, err := s.cfg.Backend.Await(ctx, from.Revision())
		if err != nil || ctx.Err() != nil {
			return nil, errors.Join(err, ctx.Err())
		}
		if view.Revision() > from.Revision() {
			return view, nil
		}
	}
}
