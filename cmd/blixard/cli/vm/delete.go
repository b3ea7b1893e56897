package vm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

type deleteCmd struct {
	Names []string          `arg:"" optional:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Delete all VMs with this label. Repeatable. Asks first."`
	UID   string            `name:"uid" help:"Only if the VM has this uid."`

	Volumes bool `help:"Also delete the volumes that they could write, unless other VMs use them."`
}

func (c *deleteCmd) Run(s *session.Session) error {
	switch {
	case len(c.Label) > 0 && (len(c.Names) > 0 || c.UID != ""):
		return failure.Usagef("--label cannot be combined with names or --uid")
	case len(c.Label) == 0 && len(c.Names) == 0:
		return failure.Usagef("want the names of VMs, or --label KEY=VALUE")
	case c.UID != "" && len(c.Names) > 1:
		return failure.Usagef("--uid requires exactly one name")
	}
	uids := map[string]string{} // a name may pass to another VM during the prompt
	if len(c.Label) > 0 {
		list, err := s.ListVMs(c.Label, false)
		if err != nil {
			return err
		}
		for _, vm := range list.GetVms() {
			c.Names = append(c.Names, vm.GetName())
			uids[vm.GetName()] = vm.GetUid()
		}
		if len(c.Names) == 0 {
			fmt.Fprintln(s.Err, "No VM has these labels.")
			return nil
		}
		if s.IsInteractive() && !s.Yes {
			fmt.Fprintln(s.Err, strings.Join(c.Names, " "))
		}
	}
	question := "Delete VM " + c.Names[0] + " and its disks?"
	if k := len(c.Names); k > 1 {
		question = fmt.Sprintf("Delete %d VMs and their disks?", k)
	}
	if err := s.Confirm(question); err != nil {
		return err
	}
	return s.ChangeAll(c.Names, nil, func(id, name string) (*session.Change, error) {
		r, err := s.API.VM.DeleteVM(s.Context(), &blixardv1.DeleteVMRequest{
			RequestId: id, Name: name, Uid: cmp.Or(c.UID, uids[name]), DeleteVolumes: c.Volumes,
		})
		if err != nil {
			return nil, err
		}
		change := s.VMWait("delete", r, session.VMDeleted).Change(func(complete bool) output.Result {
			if complete && s.Format.IsTable() {
				return output.Result{Text: fmt.Sprintf("VM %s is deleted\n", name) + deletedVMVolumesText(r, c.Volumes)}
			}
			return vmview.Result(r, len(c.Names) > 1)
		})
		if c.Volumes && s.Flags.Wait {
			change.Finish = func() error { return awaitVolumeDeletions(s, r) }
		}
		return change, nil
	})
}

// awaitVolumeDeletions waits until the names of the volumes that were deleted with a VM are free. A host that is down delays that.
func awaitVolumeDeletions(s *session.Session, vm *blixardv1.VM) error {
	end := time.Now().Add(rollout.VolumeDeletionMs * time.Millisecond)
	for _, h := range vm.GetStatus().GetVolumes() {
		for ; ; time.Sleep(20 * time.Millisecond) {
			v, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: h.Volume})
			if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
				return err
			} else if v.GetStatus().GetPhase() != blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
				break
			} else if time.Now().After(end) {
				fmt.Fprintf(s.Err, "The volume %s is still being deleted; 'blixard volume get %[1]s' shows why.\n", h.Volume)
				break
			}
		}
	}
	return nil
}

// deletedVMVolumesText lists which volumes of a deleted VM are kept, and which are deleted.
func deletedVMVolumesText(vm *blixardv1.VM, deleted bool) (text string) {
	var kept, removed []string
	for _, h := range vm.GetStatus().GetVolumes() {
		list := &kept
		if deleted && !h.GetReadOnly() && !h.GetDetaching() {
			list = &removed
		}
		if !slices.Contains(*list, h.GetVolume()) {
			*list = append(*list, h.GetVolume())
		}
	}
	if len(removed) > 0 {
		text += fmt.Sprintf("Deleted, unless another VM uses it: volume %s\n", strings.Join(removed, ", volume "))
	}
	if len(kept) > 0 {
		text += fmt.Sprintf("Kept: volume %s. 'blixard volume delete %s' deletes them\n", strings.Join(kept, ", volume "), strings.Join(kept, " "))
	}
	return text
}

// RmCmd is 'blixard rm'.
type RmCmd struct {
	Names   []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Force   bool     `short:"f" help:"Kill VMs that are running, and ignore missing ones."`
	Volumes bool     `short:"v" help:"Also delete their unnamed volumes."`
}

func (c *RmCmd) Run(s *session.Session) error {
	if c.Volumes && !s.Flags.Wait {
		return failure.Usagef("--volumes can't be combined with --no-wait")
	}
	return s.ChangeAll(c.Names, nil, func(id, name string) (*session.Change, error) {
		vm, err := s.GetVM(name)
		if err == nil && !c.Force && !docker.HasEnded(vm) && vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
			return nil, &failure.Failure{
				Code: failure.ExitConflict,
				What: "the VM " + name + " has not ended",
				Next: fmt.Sprintf("run 'blixard stop %s' first, or 'blixard rm -f %[1]s'", name),
			}
		}
		if err == nil {
			vm, err = s.API.VM.DeleteVM(s.Context(), &blixardv1.DeleteVMRequest{RequestId: id, Name: name, Uid: vm.Uid, StopGrace: durationpb.New(0)})
		}
		if c.Force && connect.CodeOf(err) == connect.CodeNotFound {
			return session.Completed(output.Result{Message: &blixardv1.VM{Name: name}}), nil
		} else if err != nil {
			return nil, err
		}
		change := s.NewVMChange("delete", vm, len(c.Names) > 1, session.VMDeleted)
		if c.Volumes {
			change.Finish = func() error { return deleteUnusedVolumes(s.Context(), s, unnamedVolumes(vm)) }
		}
		return change, nil
	})
}

// PruneCmd is 'blixard container prune'.
type PruneCmd struct {
	Force  bool     `short:"f" help:"Do not ask."`
	Filter []string `sep:"none" placeholder:"KEY=VALUE" help:"Only VMs that match as in 'blixard ps', or are older than until=1h. Repeatable."`
}

func (c *PruneCmd) Run(s *session.Session) error {
	all, err := s.ListVMs(nil, false)
	if err != nil {
		return err
	}
	isKept := func(vm *blixardv1.VM) bool { return !docker.HasEnded(vm) || vm.Spec.GetImage() == nil }
	ended, err := docker.PruneFilters().Filter(slices.DeleteFunc(all.Vms, isKept), c.Filter)
	if err != nil || len(ended) == 0 {
		return err
	}
	s.Yes = s.Yes || c.Force
	if err := s.RequireConsent("Delete these VMs and their files?", session.Names(ended)); err != nil {
		return err
	}
	return (&RmCmd{Names: session.Names(ended)}).Run(s)
}
