package vm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

type deleteCmd struct {
	Names []string          `arg:"" optional:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Delete all VMs with this label. Repeatable. Asks first."`
	UID   string            `name:"uid" help:"Only if the VM has this uid."`

	Volumes bool `help:"Also delete the volumes that they could write, unless other VMs use them."`
	cmdclient.PurgeFlag

	hasDeleted bool // a deletion has completed
}

func (c *deleteCmd) Run(cli *cmdclient.Client) error {
	if err := c.checkFlags(); err != nil {
		return err
	}

	uids := map[string]string{} // a name may pass to another VM during the prompt
	if len(c.Label) > 0 {
		list, err := cli.ListVMs(c.Label, freshRead)
		if err != nil {
			return err
		}
		for _, vm := range list.GetVms() {
			c.Names = append(c.Names, vm.GetName())
			uids[vm.GetName()] = vm.GetUid()
		}
		if len(c.Names) == 0 {
			fmt.Fprintln(cli.Err, "No VM has these labels.")
			return nil
		}
	}

	forecast, err := c.confirm(cli)
	if err != nil {
		return err
	}
	err = cli.ChangeAll(c.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		return c.delete(cli, id, name, cmp.Or(c.UID, uids[name]))
	})

	if c.hasDeleted {
		cli.MentionTrash(forecast)
	}
	return err
}

func (c *deleteCmd) checkFlags() error {
	hasLabels := len(c.Label) > 0
	identifiesVMs := len(c.Names) > 0 || c.UID != ""
	switch {
	case hasLabels && identifiesVMs:
		return failure.Usagef("--label cannot be combined with names or --uid")
	case !hasLabels && len(c.Names) == 0:
		return failure.Usagef("want the names of VMs, or --label KEY=VALUE")
	case c.UID != "" && len(c.Names) > 1:
		return failure.Usagef("--uid requires exactly one name")
	}
	return nil
}

// confirm asks before the deletion. If labels have selected the VMs, their names are shown first.
func (c *deleteCmd) confirm(cli *cmdclient.Client) (cmdclient.TrashForecast, error) {
	asks := cli.IsInteractive() && !cli.Yes
	if asks && len(c.Label) > 0 {
		fmt.Fprintln(cli.Err, strings.Join(c.Names, " "))
	}

	object := "VM " + c.Names[0] + " and its disks"
	if len(c.Names) > 1 {
		object = fmt.Sprintf("%d VMs and their disks", len(c.Names))
	}
	return c.ConfirmDeletion(cli, c.DeletionQuestion(object), &blixardv1.ForecastTrashRequest{Vms: c.Names, DeleteVolumes: c.Volumes})
}

// delete requests the deletion of one VM. The uid may be empty.
func (c *deleteCmd) delete(cli *cmdclient.Client, requestID, name, uid string) (*cmdclient.Change, error) {
	request := &blixardv1.DeleteVMRequest{RequestId: requestID, Name: name, Uid: uid, DeleteVolumes: c.Volumes, Purge: c.Purge}
	vm, err := cli.API.VM.DeleteVM(cli.Context(), request)
	if err != nil {
		return nil, err
	}

	var remaining map[string]*blixardv1.Volume // set by Finish, which runs before the result is shown
	change := cli.VMWait("delete", vm, cmdclient.VMDeleted).Change(func(complete bool) output.Result {
		if complete {
			c.hasDeleted = true
		}
		if complete && cli.Format.IsTable() {
			return output.Result{Text: fmt.Sprintf("VM %s is deleted\n", name) + deletedVMVolumesText(vm, c.Volumes, remaining)}
		}
		return vmview.Result(vm, len(c.Names) > 1)
	})
	if c.Volumes && cli.Flags.Wait {
		change.Finish = func() (err error) {
			remaining, err = awaitVolumeDeletions(cli, vm)
			return err
		}
	}
	return change, nil
}

// awaitVolumeDeletions waits until the names of the volumes that were deleted with a VM are free. A host that is down delays that.
// It returns the volumes of the VM by name, with nil for those that are gone.
func awaitVolumeDeletions(cli *cmdclient.Client, vm *blixardv1.VM) (map[string]*blixardv1.Volume, error) {
	deadline := time.Now().Add(rollout.VolumeDeletionMs * time.Millisecond)
	remaining := map[string]*blixardv1.Volume{}
	for _, held := range vm.GetStatus().GetVolumes() {
		volume, err := awaitVolumeDeletion(cli, held.Volume, deadline)
		if err != nil {
			return nil, err
		}
		remaining[held.Volume] = volume
	}
	return remaining, nil
}

// awaitVolumeDeletion waits while a volume is being deleted, and returns it, or nil if it is gone. At the deadline, it only tells the user.
func awaitVolumeDeletion(cli *cmdclient.Client, name string, deadline time.Time) (*blixardv1.Volume, error) {
	for {
		volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: name})
		if connect.CodeOf(err) == connect.CodeNotFound {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		if volume.GetStatus().GetPhase() != blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
			return volume, nil
		}

		if time.Now().After(deadline) {
			fmt.Fprintf(cli.Err, "The volume %s is still being deleted; 'blixard volume get %[1]s' shows why.\n", name)
			return volume, nil
		}
		time.Sleep(volumePollInterval)
	}
}

// deletedVMVolumesText lists which volumes of a deleted VM are deleted, and which are kept. With --volumes,
// remaining is the result of awaitVolumeDeletions.
func deletedVMVolumesText(vm *blixardv1.VM, withVolumes bool, remaining map[string]*blixardv1.Volume) (text string) {
	var removed, inUse, kept []string
	for _, held := range vm.GetStatus().GetVolumes() {
		name := held.GetVolume()
		status := remaining[name].GetStatus()
		list := &kept
		switch {
		case withVolumes && status == nil:
			list = &removed
		case status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING: // awaitVolumeDeletion has reported it
			continue
		case len(status.GetUsers()) > 0:
			list = &inUse
		}
		if !slices.Contains(*list, name) {
			*list = append(*list, name)
		}
	}

	if len(removed) > 0 {
		text += fmt.Sprintf("Deleted: volume %s\n", strings.Join(removed, ", volume "))
	}
	if len(inUse) > 0 {
		text += fmt.Sprintf("Kept for other VMs: volume %s\n", strings.Join(inUse, ", volume "))
	}
	if len(kept) > 0 {
		text += fmt.Sprintf("Kept: volume %s. 'blixard volume delete %s' deletes them\n",
			strings.Join(kept, ", volume "), advice.Command(kept).String())
	}
	return text
}

// RmCmd is 'blixard rm'.
type RmCmd struct {
	Names   []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Force   bool     `short:"f" help:"Kill VMs that are running, and ignore missing ones."`
	Volumes bool     `short:"v" help:"Also delete their unnamed volumes."`
	cmdclient.PurgeFlag

	confirmed []*blixardv1.VM // the VMs as a question has listed them
}

func (c *RmCmd) Run(cli *cmdclient.Client) error {
	if c.Volumes && !cli.Flags.Wait {
		return failure.Usagef("--volumes can't be combined with --no-wait")
	}
	if err := c.confirmLoss(cli); err != nil {
		return err
	}

	return cli.ChangeAll(c.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		vm, err := c.requestDeletion(cli, id, name)
		if c.Force && connect.CodeOf(err) == connect.CodeNotFound {
			return cmdclient.Completed(output.Result{Message: &blixardv1.VM{Name: name}}), nil
		}
		if err != nil {
			return nil, err
		}

		change := cli.NewVMChange("delete", vm, len(c.Names) > 1, cmdclient.VMDeleted)
		if c.Volumes {
			change.Finish = func() error { return deleteUnusedVolumes(cli.Context(), cli, unnamedVolumes(vm), c.Purge) }
		}
		return change, nil
	})
}

// confirmLoss asks only if the trash can't keep the data, because Docker's command has no question.
func (c *RmCmd) confirmLoss(cli *cmdclient.Client) error {
	request := &blixardv1.ForecastTrashRequest{Vms: c.Names}
	if c.Volumes {
		for _, name := range c.Names {
			vm, err := c.findVM(cli, name)
			if connect.CodeOf(err) == connect.CodeNotFound { // the deletion reports that
				continue
			}
			if err != nil {
				return err
			}
			request.Volumes = append(request.Volumes, cmdclient.Names(unnamedVolumes(vm))...)
		}
	}

	_, err := c.ConfirmDeletion(cli, "", request)
	return err
}

// requestDeletion deletes a VM without a grace period. Without --force, the VM must have ended.
func (c *RmCmd) requestDeletion(cli *cmdclient.Client, requestID, name string) (*blixardv1.VM, error) {
	vm, err := c.findVM(cli, name)
	if err != nil {
		return nil, err
	}

	if bootspec.IsContainerName(name) {
		return nil, refuseRemovalOfContainer(name)
	}
	isAlive := !docker.HasEnded(vm) && vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED
	if isAlive && !c.Force {
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: "the VM " + name + " has not ended",
			Next: fmt.Sprintf("run 'blixard stop %s' first, or 'blixard rm -f %[1]s'", name),
		}
	}

	request := &blixardv1.DeleteVMRequest{RequestId: requestID, Name: name, Uid: vm.Uid, StopGrace: durationpb.New(0), Purge: c.Purge}
	if !c.Force && vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
		request.Revision = vm.Revision // another user may have started the VM since it was read
	}
	return cli.API.VM.DeleteVM(cli.Context(), request)
}

// findVM returns a VM as the user has confirmed it, or else as it is now. A name may pass to another VM during a question.
func (c *RmCmd) findVM(cli *cmdclient.Client, name string) (*blixardv1.VM, error) {
	for _, vm := range c.confirmed {
		if vm.Name == name {
			return vm, nil
		}
	}
	return cli.GetVM(name)
}

// PruneCmd is 'blixard container prune'.
type PruneCmd struct {
	Force  bool     `short:"f" help:"Do not ask."`
	Filter []string `sep:"none" placeholder:"KEY=VALUE" help:"Only VMs that match as in 'blixard ps', or are older than until=1h. Repeatable."`
}

func (c *PruneCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListVMs(nil, freshRead)
	if err != nil {
		return err
	}

	isKept := func(vm *blixardv1.VM) bool { return !docker.HasEnded(vm) || vm.Spec.GetImage() == nil }
	ended, err := docker.PruneFilters().Filter(slices.DeleteFunc(all.Vms, isKept), c.Filter)
	if err != nil {
		return err
	}
	if len(ended) == 0 {
		return nil
	}

	names := cmdclient.Names(ended)
	cli.Yes = cli.Yes || c.Force
	if err := cli.RequireConsent("Delete these VMs and their files?", names); err != nil {
		return err
	}
	rm := RmCmd{Names: names, confirmed: ended}
	return rm.Run(cli)
}
