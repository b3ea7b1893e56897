package resource

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// maxExplained limits the VMs of one loss for which all hosts are compared.
const maxExplained = 32

var lossMessages = map[rehearse.Reason]string{
	rehearse.OneCopy:       "no other host has a copy of the disks",
	rehearse.OnlyDirectory: "the directory of a process is only on its host; a VM that comes from 'blixard vm create --on-host-loss replace' gets an empty one elsewhere",
	rehearse.NoInSyncCopy:  "no remaining host has an in-sync copy of the disks",
	rehearse.Share:         "the VM uses a directory of its host that is not declared with 'blixard serve --shared-path'",
	rehearse.Policy:        "on_host_loss is wait",
	rehearse.OneOff:        "a one-off does not start again by itself",
	rehearse.NoLease:       "no lease ends a VM of this kind there; 'blixard node confirm-off' moves it",
	rehearse.NoImage:       "no remaining node has the image yet",
	rehearse.NoSystem:      "no remaining host that could run it has its Nix system, or can copy that",
	rehearse.NoQuorum:      "the servers have no quorum",
	rehearse.Restored:      "the restored cluster waits for 'blixard cluster confirm-off'",
	rehearse.NoHostFits:    "no remaining host fits",
}

// Loss converts the forecast for a loss. absent has the names of the other nodes that do not respond.
func Loss(name string, forecast *rehearse.Loss, absent []string) *blixardv1.Loss {
	out := &blixardv1.Loss{
		Name:               name,
		Nodes:              Each(forecast.Nodes, (*logv1.Node).GetName),
		Survives:           forecast.Survives(),
		Quorum:             forecast.Quorum,
		CriticalServers:    forecast.Critical,
		UnavailableVolumes: Each(forecast.Unavailable, text.VolumeName),
		DegradedVolumes:    Each(forecast.Degraded, text.VolumeName),
		AbsentNodes:        absent,
		NonFreezingNodes:   forecast.NonFreezing,
		MemoryExcesses:     forecast.MemoryExcesses(),
	}

	explained := 0
	for _, vm := range forecast.VMs {
		reason := vm.Reason
		if reason == rehearse.OneCopy && forecast.HasOnlyDirectory(vm.Name) {
			reason = rehearse.OnlyDirectory
		}

		converted := &blixardv1.LossVM{
			Vm:      vm.Name,
			Outcome: blixardv1.LossOutcome(vm.Fate),
			Node:    vm.From,
			Target:  vm.To,
			Reason:  string(reason),
			Message: lossMessages[reason],
		}
		if vm.Reason == rehearse.OneCopy || vm.Reason == rehearse.Share {
			addTies(converted, forecast.Ties(vm.Name))
		}
		if vm.Fate == rehearse.RestartsEmpty {
			converted.Message = describeEmptied(forecast.EmptiedDisks(vm.Name))
		}
		if vm.Fate == rehearse.Restarts || vm.Fate == rehearse.RestartsEmpty {
			addInternalTies(converted, forecast.InternalInterfaces(vm.Name))
		}
		if vm.Delay != 0 {
			converted.Delay = durationpb.New(time.Duration(vm.Delay).Round(time.Millisecond))
		}
		if vm.Fate == rehearse.NoHost && explained < maxExplained {
			converted.Message = describeNearest(forecast.NearestHost(vm.Name))
			explained++
		}
		out.Vms = append(out.Vms, converted)
	}

	for _, address := range forecast.Addresses {
		out.Addresses = append(out.Addresses, &blixardv1.LossAddress{Address: address.Address, Target: address.To, BlockedPorts: address.BlockedPorts})
	}
	return out
}

// describeEmptied returns what a VM loses with some of its own disks. A container without data has only its writable layer.
func describeEmptied(disks []string) string {
	if slices.Equal(disks, []string{bootspec.WritableLayerDisk}) {
		return "only the files in volumes stay"
	}
	return "on_host_loss is replace, so these disks start empty: " + strings.Join(disks, ", ")
}

// addTies adds the ties of a VM that waits for its data. They replace the message, unless that has said it all.
func addTies(vm *blixardv1.LossVM, ties []*blixardv1.HostTie) {
	vm.Ties = ties
	isNews := func(tie *blixardv1.HostTie) bool { return vmspec.KindOfTie(tie) != vmspec.TieOneCopy }
	if vm.Reason != string(rehearse.OnlyDirectory) && slices.ContainsFunc(ties, isNews) {
		vm.Message = "tied to the host by " + vmspec.DescribeTies(ties)
	}
}

// addInternalTies marks a VM that starts elsewhere without the networks of some interfaces. The loss still counts as
// survived, because the hosts may have equal networks on purpose, and nothing could then end the alert.
func addInternalTies(vm *blixardv1.LossVM, interfaces []string) {
	if len(interfaces) == 0 {
		return
	}

	for _, name := range interfaces {
		tie := vmspec.NewTie(vmspec.TieInterface, name)
		tie.Vm = vm.Vm
		tie.Advice = "--move-tap TAP=NETWORK moves to a network that spans the hosts"
		vm.Ties = append(vm.Ties, tie)
	}

	clause := vm.Vm + " would lack the network of " + strings.Join(interfaces, ", ") + ", which exists only inside of its NixOS host; see --move-tap"
	if vm.Message != "" {
		vm.Message += "; "
	}
	vm.Message += clause
}

// ForecastGroup returns the moves and the host losses for the group of a request, whose changes a rehearsal has tried.
func ForecastGroup(rehearsal *rehearse.Rehearsal, req *blixardv1.PlanVMsRequest) (moves []*blixardv1.MigrateVMRequest, list []*blixardv1.HostLossForecast) {
	if len(req.Group) == 0 {
		return nil, nil
	}

	rehearsal.Complete()
	for _, move := range rehearsal.Spread(req.Group, req.Fixed) {
		moves = append(moves, &blixardv1.MigrateVMRequest{Name: move.Name, Node: move.To, Offline: move.Offline})
	}

	losses, absent := rehearsal.HostLosses(req.Group)
	for _, loss := range losses {
		host := loss.Nodes[0].Name
		for _, vm := range Loss(host, loss, absent).Vms {
			isStartedThere := vm.Node == host && vm.Outcome != blixardv1.LossOutcome_LOSS_OUTCOME_STOPPED
			if isStartedThere && slices.Contains(req.Group, vm.Vm) {
				list = append(list, hostLossForecast(vm, absent))
			}
		}
	}

	slices.SortFunc(list, func(a, b *blixardv1.HostLossForecast) int { return strings.Compare(a.Vm, b.Vm) })
	return moves, list
}

func hostLossForecast(vm *blixardv1.LossVM, absent []string) *blixardv1.HostLossForecast {
	out := &blixardv1.HostLossForecast{
		Vm:       vm.Vm,
		Node:     vm.Node,
		Reason:   vm.Reason,
		Message:  vm.Message,
		NewDisks: vm.Outcome == blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS_EMPTY,
	}
	if vm.Reason == string(rehearse.NoQuorum) {
		out.AbsentNodes = absent
	}
	return out
}

func describeNearest(host string, obstacles []schedule.Obstacle) string {
	if host == "" {
		return "no other host remains that could run it"
	}

	if first := obstacles[0]; len(obstacles) == 1 && first.Kind == schedule.Memory {
		return fmt.Sprintf("needs %s; the largest suitable host, %s, has %s free", memoryText(first.Need), host, memoryText(first.Free))
	}
	reasons := Each(obstacles, schedule.Obstacle.String)
	return fmt.Sprintf("the nearest fit, %s, %s", host, strings.Join(reasons, "; "))
}

func memoryText(sizeMiB uint64) string {
	const mibPerGiB = 1024
	if sizeMiB > 0 && sizeMiB%mibPerGiB == 0 {
		return fmt.Sprint(sizeMiB/mibPerGiB, " GiB")
	}
	return fmt.Sprint(sizeMiB, " MiB")
}

// PlannedCopy converts the forecast for a copy on a drained host.
func PlannedCopy(c rehearse.Copy) *blixardv1.DrainCopy {
	return &blixardv1.DrainCopy{Volume: text.VolumeName(c.Volume), Node: c.From, Target: c.To, Moving: c.Leaves}
}
