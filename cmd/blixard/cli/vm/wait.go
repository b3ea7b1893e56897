package vm

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// WaitCmd is 'blixard wait'.
type WaitCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *WaitCmd) Run(cli *cmdclient.Client) error {
	// A program may run for any time, so only an explicit --timeout limits the wait.
	waitCtx := cli.CommandContext()
	if cli.Flags.Timeout != nil {
		waitCtx = cli.Context()
	}

	// All VMs are read first, because a VM with --rm may disappear during the wait for another.
	before, err := cli.API.Cluster.GetRevision(cli.Context(), &blixardv1.GetRevisionRequest{})
	if err != nil {
		return err
	}
	vms := map[string]*blixardv1.VM{}
	for _, name := range c.Names {
		vms[name], err = cli.GetVM(name)
		if err != nil && !isUnknownName(err) {
			return err
		}
	}

	return cli.ForEachName(c.Names, func(name string) error {
		vm := vms[name]
		if vm == nil {
			return &failure.Failure{
				Code: failure.ExitNotFound,
				What: fmt.Sprintf("the VM %q does not exist", name),
				Next: "blixard ps -a",
			}
		}

		// The VM may have changed between the two reads.
		readRevision := max(before.Revision, vm.Revision)
		code, err := awaitExit(waitCtx, cli, vm, readRevision)
		if err != nil {
			return err
		}
		awaitRelease(waitCtx, cli, name)
		_, err = fmt.Fprintln(cli.Out, code)
		return err
	})
}

// awaitRelease briefly waits until a finished VM is stopped, because the next command may need its ports
// and volumes. Errors don't matter: the exit code is right even if the VM is started or deleted meanwhile.
func awaitRelease(ctx context.Context, cli *cmdclient.Client, name string) {
	vm, _ := cli.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
	if !vm.GetStatus().GetFinished() {
		return
	}

	_, _ = cli.API.VM.WaitVM(ctx, &blixardv1.WaitVMRequest{
		Name:      name,
		Uid:       vm.Uid,
		Condition: cmdclient.VMStopped,
		Timeout:   durationpb.New(5 * time.Second),
	})
}

// exitCodeKilled is the exit code of a VM that was deleted before it had one.
const exitCodeKilled = 128 + int32(syscall.SIGKILL)

// awaitExit returns the exit code of the run that a VM has at a revision.
func awaitExit(ctx context.Context, cli *cmdclient.Client, vm *blixardv1.VM, revision uint64) (int32, error) {
	var run observedRun
	if run.observe(vm) {
		return run.exitCode, nil
	}

	exited := errors.New("exited") // ends the watch
	request := &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Name: vmNameOf(vm.Name), Revision: revision}
	err := cli.FollowResources(ctx, request, func(step *blixardv1.WatchResponse) error {
		for _, removal := range step.Removed {
			if removal.Uid == vm.Uid {
				run.exitCode = exitCodeKilled
				if removal.ExitCode != nil {
					run.exitCode = *removal.ExitCode
				}
				return exited
			}
		}
		for _, changed := range step.Vms {
			now := findSelfOrContainer(changed, vm.Name)
			if now == nil { // an update has removed the container
				run.exitCode = exitCodeKilled
				return exited
			}
			if run.observe(now) {
				return exited
			}
		}
		return nil
	})
	if err != exited {
		return 0, err
	}
	return run.exitCode, nil
}

// observedRun is what the states of a VM have shown of one of its runs.
type observedRun struct {
	start    uint32 // the number of the start; 0 until the VM was seen running
	exitCode int32
}

// observe records the next state of the VM, and reports whether the run has ended.
func (r *observedRun) observe(vm *blixardv1.VM) bool {
	status := vm.Status
	if r.start != 0 && status.StartCount > r.start { // the VM was restarted between two states
		if status.LastFailure.GetStart() >= r.start {
			r.exitCode = status.LastFailure.GetExitCode()
		}
		return true
	}

	if status.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING {
		r.start = status.StartCount
	}
	r.exitCode = status.GetExitCode()
	return status.ExitCode != nil || docker.HasEnded(vm)
}
