package cmdclient

import (
	"errors"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// startWithRm returns the change for the start of a VM with --rm. The VM may end and be deleted before the
// wait has seen it run. As without --rm, the start has then succeeded unless the VM has failed.
func (cli *Client) startWithRm(w *Wait[*blixardv1.VM], vm *blixardv1.VM, several bool) *Change {
	hasEnded := false

	awaitStart := w.get
	w.get = func(maxWait time.Duration) error {
		err := awaitStart(maxWait)
		if err == nil || !cli.isDeleted(vm) {
			return err
		}

		err = cli.awaitRemoval(vm)
		hasEnded = err == nil
		return err
	}

	hasStarted := w.done
	w.done = func() (string, bool, error) {
		if hasEnded {
			return "ended", true, nil
		}
		return hasStarted()
	}

	return w.Change(func(bool) output.Result {
		result := vmview.Result(w.last, several)
		if hasEnded {
			result.Text = "VM " + vm.Name + " has ended with exit code 0, and was deleted because of --rm\n"
		}
		return result
	})
}

// isDeleted reports whether the deletion of a VM has begun or is complete.
func (cli *Client) isDeleted(vm *blixardv1.VM) bool {
	now, err := cli.API.VM.GetVM(cli.ctx, &blixardv1.GetVMRequest{Name: vm.Name})
	if err != nil {
		return connect.CodeOf(err) == connect.CodeNotFound
	}
	return now.Uid != vm.Uid || now.DesiredState == blixardv1.DesiredState_DESIRED_STATE_DELETED
}

// awaitRemoval waits until a VM with --rm is gone, and returns an error unless the VM has ended successfully.
func (cli *Client) awaitRemoval(vm *blixardv1.VM) error {
	var exitCode *int32
	removed := errors.New("removed") // ends the watch
	request := &blixardv1.WatchRequest{
		Kinds:    []blixardv1.Kind{blixardv1.Kind_KIND_VM},
		Name:     vm.Name,
		Revision: vm.Revision,
	}
	err := cli.FollowResources(cli.ctx, request, func(step *blixardv1.WatchResponse) error {
		for _, removal := range step.Removed {
			if removal.Uid == vm.Uid {
				exitCode = removal.ExitCode
				return removed
			}
		}
		return nil
	})
	if !errors.Is(err, removed) {
		return err
	}

	if exitCode == nil { // a user has deleted the VM
		return &failure.Failure{Code: failure.ExitConflict, What: "VM " + vm.Name + " is gone", Why: GoneReason}
	}
	if *exitCode == 0 {
		return nil
	}
	event := cli.FindFailure(vm)
	return &failure.Failure{
		Code: failure.ExitError,
		What: "VM " + vm.Name + " has failed, and was deleted because of --rm",
		Why:  event.GetMessage(),
		Next: advice.Join(event.GetAdvice(), "create the VM without --rm to keep its logs"),
	}
}

// FindFailure returns the event of a VM's failure, or nil. The events remain when --rm has deleted the VM.
func (cli *Client) FindFailure(vm *blixardv1.VM) *blixardv1.Event {
	list, err := cli.API.Event.ListEvents(cli.Context(), &blixardv1.ListEventsRequest{VmUid: vm.Uid, AfterRevision: vm.Revision})
	if err != nil {
		return nil
	}

	for _, event := range list.Events {
		if vocab.TypeOf(event) == vocab.EventVMFailed {
			return event
		}
	}
	return nil
}
