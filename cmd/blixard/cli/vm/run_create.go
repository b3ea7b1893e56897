package vm

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// creation has what a command has created so far.
type creation struct {
	vm      *blixardv1.VM
	volumes []*blixardv1.Volume
}

// createVolumes creates the missing volumes that a draft mounts.
func (c *creation) createVolumes(cli *cmdclient.Client, d *draft.VM) error {
	for _, name := range mountedVolumes(d) {
		request := &blixardv1.CreateVolumeRequest{Name: name, Spec: &blixardv1.VolumeSpec{SizeBytes: draft.NewVolumeBytes}}
		volume, err := cli.API.Volume.CreateVolume(cli.Context(), request)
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

// createVM creates a VM and its missing volumes. If a random name is taken, createVM tries others.
func (c *RunCmd) createVM(cli *cmdclient.Client, d *draft.VM, stopped bool, created *creation) error {
	if err := created.createVolumes(cli, d); err != nil {
		return err
	}

	const maxTries = 100
	for try := 1; ; try++ {
		err := cli.RunChange(func(id string) error {
			request := createRequest(id, d)
			request.Stopped = stopped
			request.AwaitClient = !stopped && c.awaitsStart(cli)
			vm, err := cli.API.VM.CreateVM(cli.Context(), request)
			if err != nil {
				return d.LocateRefusal(err)
			}
			created.vm = vm
			return nil
		})
		isNameTaken := connect.CodeOf(err) == connect.CodeAlreadyExists
		if !isNameTaken || try == maxTries {
			return err
		}

		if c.Name != "" {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: "a VM named " + c.Name + " exists",
				Next: "choose another --name, or delete that VM with 'blixard rm " + c.Name + "'",
			}
		}
		d.Name = fmt.Sprintf("%s-%d", randomName(), try+1)
	}
}

// undo deletes what was created. The VM could otherwise start later unattended, and would block its
// name for the corrected command. The cluster keeps a volume that another VM has begun to use.
func (c creation) undo(cli *cmdclient.Client) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(cli.CommandContext()), time.Minute)
	defer cancel()

	if err := c.delete(ctx, cli); err != nil {
		fmt.Fprintf(cli.Err, "Warning: the new VM or its volumes may still exist: %s.\n", failure.AsFailure(err).What)
	}
}

func (c creation) delete(ctx context.Context, cli *cmdclient.Client) error {
	if c.vm != nil {
		err := killAndDelete(ctx, cli, c.vm)
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return err
		}
	}
	return deleteUnusedVolumes(ctx, cli, append(unnamedVolumes(c.vm), c.volumes...), intoTrash)
}

// killAndDelete deletes a VM without a grace period, and waits until it is gone.
func killAndDelete(ctx context.Context, cli *cmdclient.Client, vm *blixardv1.VM) error {
	_, err := cli.API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: vm.Name, Uid: vm.Uid, StopGrace: durationpb.New(0)})
	if err != nil {
		return err
	}
	_, err = cli.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.Name, Uid: vm.Uid, Condition: cmdclient.VMDeleted})
	return err
}

func unnamedVolumes(vm *blixardv1.VM) (volumes []*blixardv1.Volume) {
	for _, held := range vm.GetStatus().GetVolumes() {
		if held.Unnamed {
			volumes = append(volumes, &blixardv1.Volume{Name: held.Volume, Uid: held.Uid})
		}
	}
	return volumes
}

// intoTrash is the argument of a deletion without --purge.
const intoTrash = false

// deleteUnusedVolumes deletes those of some volumes that exist and that no VM uses, and waits until they are gone.
func deleteUnusedVolumes(ctx context.Context, cli *cmdclient.Client, volumes []*blixardv1.Volume, purge bool) error {
	for _, volume := range volumes {
		err := deleteVolume(ctx, cli, volume, purge)
		if err == nil {
			continue
		}
		switch connect.CodeOf(err) {
		case connect.CodeNotFound, connect.CodeFailedPrecondition, connect.CodeAborted:
		// The volume is gone, in use, or replaced by another one.
		default:
			return err
		}
	}
	return nil
}

// volumePollInterval is the time between two checks whether a deleted volume is gone.
const volumePollInterval = 20 * time.Millisecond

// deleteVolume deletes a volume, and reads it until that fails or another volume has its name. So the
// usual result is NotFound.
func deleteVolume(ctx context.Context, cli *cmdclient.Client, volume *blixardv1.Volume, purge bool) error {
	now, err := cli.API.Volume.DeleteVolume(ctx, &blixardv1.DeleteVolumeRequest{Name: volume.Name, Uid: volume.Uid, Purge: purge})
	if err != nil {
		return err
	}

	for now.Uid == volume.Uid {
		now, err = cli.API.Volume.GetVolume(ctx, &blixardv1.GetVolumeRequest{Name: volume.Name})
		time.Sleep(volumePollInterval)
		if err != nil {
			return err
		}
	}
	return nil
}

// placementTimeout is how long run waits for a suitable host, which may be starting. 'vm create' waits longer.
const placementTimeout = 10 * time.Second

// awaitHost returns a refusal if a VM that should run does not get a host soon, and otherwise nil.
// Other errors are left to the next wait. advise returns the advice for what the hosts lack.
func awaitHost(cli *cmdclient.Client, vm *blixardv1.VM, advise func(obstacleKeys []string) string) *failure.Failure {
	now := vm
	deadline := time.Now().Add(placementTimeout)
	for now.GetStatus().GetNode() == "" && time.Now().Before(deadline) {
		var err error
		now, _, err = cli.CheckCondition(vm, cmdclient.VMStarted, time.Second)
		if err != nil {
			break
		}
	}

	lacksHost := now.GetStatus().GetNode() == "" && now.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_PENDING
	if !lacksHost {
		return nil
	}
	why, obstacleKeys := explainRejections(cli, now)
	return &failure.Failure{Code: failure.ExitConflict, What: "no host can run the VM", Why: why, Next: advise(obstacleKeys)}
}

// awaitBoot waits until the guest of a new VM runs.
func awaitBoot(cli *cmdclient.Client, vm *blixardv1.VM) (*blixardv1.VM, error) {
	if refusal := awaitHost(cli, vm, adviseRun); refusal != nil {
		return nil, refusal
	}

	now, err := cli.AwaitVM("start", vm, cmdclient.VMStarted)
	if err == nil || cli.IsTimeUp(err) {
		return now, err
	}
	if event := cli.FindFailure(vm); event != nil {
		return now, &failure.Failure{Code: failure.ExitError, What: "the VM did not start", Why: event.Message, Next: event.Advice}
	}
	return now, err
}

// explainRejections returns why the first hosts can't run a VM, as a sentence and as the keys of their obstacles.
func explainRejections(cli *cmdclient.Client, vm *blixardv1.VM) (why string, obstacleKeys []string) {
	explanation, err := cli.API.VM.ExplainVM(cli.Context(), &blixardv1.ExplainVMRequest{Name: vm.Name, MaxHosts: 3})
	if err != nil {
		return vm.Status.Message, nil
	}

	var sentences []string
	for _, verdict := range explanation.Verdicts {
		if len(verdict.Reasons) > 0 {
			sentences = append(sentences, "the host "+verdict.Node+" "+strings.Join(verdict.Reasons, ", "))
		}
		obstacleKeys = append(obstacleKeys, verdict.ObstacleKeys...)
	}
	if len(sentences) == 0 {
		return vm.Status.Message, nil
	}
	return strings.Join(sentences, "; "), obstacleKeys
}

// remedy is the advice for an obstacle that keeps a VM off a host.
type remedy struct {
	obstacle *text.Template
	// forRun has the flags of 'blixard run'.
	forRun string
	// forExisting has the command that changes the VM NAME. It is empty if forRun also fits an existing VM.
	forExisting string
}

// remedies is in the order of preference.
var remedies = []remedy{
	{text.HostMemory, "use a smaller --memory, or end a VM of 'blixard ps'",
		"use less memory with 'blixard vm update NAME --memory SIZE', or end a VM of 'blixard ps'"},
	{text.HostMemoryOnly, "use a smaller --memory", "use less memory with 'blixard vm update NAME --memory SIZE'"},
	{text.HostCPUs, "use fewer --cpus, or end a VM of 'blixard ps'",
		"use fewer vCPUs with 'blixard vm update NAME --cpus N', or end a VM of 'blixard ps'"},
	{text.HostCPUsOnly, "use fewer --cpus", "use fewer vCPUs with 'blixard vm update NAME --cpus N'"},
	{text.HostDisk, "use a smaller --size, or free disk space with 'blixard rm' and 'blixard volume prune'",
		"use a new VM with 'blixard create --size SIZE IMAGE', or free disk space with 'blixard rm' and 'blixard volume prune'"},
	{text.HostDiskOnly, "use a smaller --size", "use a new VM with 'blixard create --size SIZE IMAGE'"},
	{text.HostDiskNearlyFull, "free disk space on the host, for example with 'blixard image prune -a' and 'blixard volume prune'", ""},
	{text.HostPortTaken, "publish another port, or end that VM",
		"publish another port with 'blixard vm update NAME -p HOST:GUEST', or end that VM"},
	{text.HostLacksLabel, changeRequire, updateRequire},
	{text.HostHasOtherLabel, changeRequire, updateRequire},
	{text.HostCordoned, "'blixard node uncordon NODE' lets the host accept VMs", ""},
	{text.HostHasNoKVM, "use --hypervisor qemu", "use QEMU with 'blixard vm update NAME --hypervisor qemu'"},
}

const (
	changeRequire = "change --require, or see the labels in 'blixard node list'"
	updateRequire = "change the labels with 'blixard vm update NAME --require KEY=VALUE', or see the labels in 'blixard node list'"
)

// findRemedy returns the best remedy for some obstacles, or general advice.
func findRemedy(obstacleKeys []string) remedy {
	for _, r := range remedies {
		if slices.Contains(obstacleKeys, r.obstacle.Name) {
			return r
		}
	}
	return remedy{forRun: "'blixard node list' shows the state of the hosts"}
}

// adviseRun returns the advice for a VM of 'blixard run' that has no host.
func adviseRun(obstacleKeys []string) string { return findRemedy(obstacleKeys).forRun }

// adviseUpdate returns the advice for an existing VM that has no host.
func adviseUpdate(name string, obstacleKeys []string) string {
	r := findRemedy(obstacleKeys)
	return strings.ReplaceAll(cmp.Or(r.forExisting, r.forRun), "NAME", name)
}
