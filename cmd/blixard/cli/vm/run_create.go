package vm

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// creation has what a command has created so far.
type creation struct {
	vm      *blixardv1.VM
	volumes []*blixardv1.Volume
}

// createVolumes creates the missing volumes that a draft mounts.
func (c *creation) createVolumes(s *session.Session, d *draft.VM) error {
	for _, name := range mountedVolumes(d) {
		request := &blixardv1.CreateVolumeRequest{Name: name, Spec: &blixardv1.VolumeSpec{SizeBytes: draft.NewVolumeBytes}}
		volume, err := s.API.Volume.CreateVolume(s.Context(), request)
		if connect.CodeOf(err) == connect.CodeAlreadyExists {
			continue
		}
		if err != nil {
			return err
		}
		c.volumes = append(c.volumes, volume)
	}
	return nil
}

// createVM creates a VM and its missing volumes.
func (c *RunCmd) createVM(s *session.Session, d *draft.VM, stopped bool, made *creation) error {
	if err := made.createVolumes(s, d); err != nil {
		return err
	}

	for try := 2; ; try++ {
		err := s.RunChange(func(id string) error {
			request := createRequest(id, d)
			request.Stopped = stopped
			request.AwaitClient = !stopped && (s.Flags.Wait || !c.Detach)
			vm, err := s.API.VM.CreateVM(s.Context(), request)
			if err == nil {
				made.vm = vm
			}
			return d.LocateRefusal(err)
		})
		if connect.CodeOf(err) != connect.CodeAlreadyExists || try > 100 {
			return err
		}
		if c.Name != "" {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: "a VM named " + c.Name + " exists",
				Next: "choose another --name, or delete that VM with 'blixard rm " + c.Name + "'",
			}
		}
		d.Name = fmt.Sprintf("%s-%d", randomName(), try)
	}
}

// undo deletes what was created. The VM could otherwise start later unattended, and would block its
// name for the corrected command. The cluster keeps a volume that another VM has begun to use.
func (c creation) undo(s *session.Session) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.CommandContext()), time.Minute)
	defer cancel()
	var err error
	if vm := c.vm; vm != nil {
		if _, err = s.API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: vm.Name, Uid: vm.Uid, StopGrace: durationpb.New(0)}); err == nil {
			_, err = s.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.Name, Uid: vm.Uid, Condition: session.VMDeleted})
		}
	}
	if err == nil || connect.CodeOf(err) == connect.CodeNotFound {
		err = deleteUnusedVolumes(ctx, s, append(unnamedVolumes(c.vm), c.volumes...))
	}
	if err != nil {
		fmt.Fprintf(s.Err, "Warning: the new VM or its volumes may still exist: %s.\n", failure.AsFailure(err).What)
	}
}

func unnamedVolumes(vm *blixardv1.VM) (volumes []*blixardv1.Volume) {
	for _, v := range vm.GetStatus().GetVolumes() {
		if v.Unnamed {
			volumes = append(volumes, &blixardv1.Volume{Name: v.Volume, Uid: v.Uid})
		}
	}
	return volumes
}

// deleteUnusedVolumes deletes those of some volumes that exist and that no VM uses, and waits until they are gone.
func deleteUnusedVolumes(ctx context.Context, s *session.Session, volumes []*blixardv1.Volume) error {
	for _, v := range volumes {
		now, err := s.API.Volume.DeleteVolume(ctx, &blixardv1.DeleteVolumeRequest{Name: v.Name, Uid: v.Uid})
		for ; err == nil && now.Uid == v.Uid; time.Sleep(20 * time.Millisecond) {
			now, err = s.API.Volume.GetVolume(ctx, &blixardv1.GetVolumeRequest{Name: v.Name})
		}
		if code := connect.CodeOf(err); err != nil && code != connect.CodeNotFound && code != connect.CodeFailedPrecondition && code != connect.CodeAborted {
			return err
		}
	}
	return nil
}

// placementTimeout is how long run waits for a suitable host, which may be starting. 'vm create' waits longer.
const placementTimeout = 10 * time.Second

// awaitHost returns an error if a VM that should run does not get a host soon. isOld means that the command has not created the VM.
func awaitHost(s *session.Session, vm *blixardv1.VM, isOld bool) (err error) {
	now := vm
	for end := time.Now().Add(placementTimeout); err == nil && now.GetStatus().GetNode() == "" && time.Now().Before(end); {
		now, _, err = s.CheckCondition(vm, session.VMStarted, time.Second)
	}
	if now.GetStatus().GetNode() != "" || now.GetStatus().GetPhase() != blixardv1.VMPhase_VM_PHASE_PENDING {
		return nil // the next wait reports an error
	}
	why := explainRejections(s, now)
	f := &failure.Failure{Code: failure.ExitConflict, What: "no host can run the VM", Why: why, Next: adviseOnRejections(why)}
	if isOld {
		f.Next = adviseUpdate(vm.Name, f.Next)
		f.What = f.What + " " + vm.Name
	}
	return f
}

// awaitBoot waits until the guest of a new VM runs.
func awaitBoot(s *session.Session, vm *blixardv1.VM) (*blixardv1.VM, error) {
	if err := awaitHost(s, vm, false); err != nil {
		return nil, err
	}
	now, err := s.AwaitVM("start", vm, session.VMStarted)
	if err != nil && !s.IsTimeUp(err) {
		if why := s.FindFailure(vm); why != "" {
			err = &failure.Failure{Code: failure.ExitError, What: "the VM did not start", Why: why}
		}
	}
	return now, err
}

// explainRejections returns why the first hosts can't run a VM.
func explainRejections(s *session.Session, vm *blixardv1.VM) string {
	var hosts []string
	if r, err := s.API.VM.ExplainVM(s.Context(), &blixardv1.ExplainVMRequest{Name: vm.Name, MaxHosts: 3}); err == nil {
		for _, v := range r.Verdicts {
			if len(v.Reasons) > 0 {
				hosts = append(hosts, "the host "+v.Node+" "+strings.Join(v.Reasons, ", "))
			}
		}
	}
	return cmp.Or(strings.Join(hosts, "; "), vm.Status.Message)
}

// remedies has the advice for the reasons why a host can't run a VM, by a part of their sentences in core/text.
// The API has only these sentences. A sentence that matches no entry gets general advice.
var remedies = []struct{ reason, advice string }{
	{"of free memory", "use a smaller --memory, or end a VM of 'blixard ps'"},
	{"MiB of memory", "use a smaller --memory"},
	{"free vCPUs", "use fewer --cpus, or end a VM of 'blixard ps'"},
	{"vCPUs, and", "use fewer --cpus"},
	{"of free disk space", "use a smaller --size, or free disk space with 'blixard rm' and 'blixard volume prune'"},
	{"MiB of disk space", "use a smaller --size"},
	{"nearly full disk", "free disk space on the host, for example with 'blixard image prune' and 'blixard volume prune'"},
	{"forwards its port", "publish another port, or end that VM"},
	{"the label", "change --require, or see the labels in 'blixard node list'"},
	{"is cordoned", "'blixard node uncordon NODE' lets the host accept VMs"},
	{"has no usable KVM", "use --hypervisor qemu"},
}

// adviseOnRejections returns the remedy for the first known reason.
func adviseOnRejections(why string) string {
	for _, r := range remedies {
		if strings.Contains(why, r.reason) {
			return r.advice
		}
	}
	return "'blixard node list' shows the state of the hosts"
}

// adviseUpdate replaces the flags of 'blixard run' in a remedy with the command that changes an existing VM.
func adviseUpdate(name, advice string) string {
	with := func(flag string) string { return " with 'blixard vm update " + name + " " + flag + "'" }
	return strings.NewReplacer(
		"a smaller --memory", "less memory"+with("--memory SIZE"),
		"fewer --cpus", "fewer vCPUs"+with("--cpus N"),
		"a smaller --size", "a new VM with 'blixard create --size SIZE IMAGE'",
		"another port", "another port"+with("-p HOST:GUEST"),
		"change --require", "change the labels"+with("--require KEY=VALUE"),
		"--hypervisor qemu", "QEMU"+with("--hypervisor qemu"),
	).Replace(advice)
}
