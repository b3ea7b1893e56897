package network

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ReplicaPlaces returns where replicas run, or will run after their moves.
func ReplicaPlaces(replicas []*logv1.VM, labels func(node uint64) map[string]string) (list []schedule.Replica) {
	for _, r := range replicas {
		p := r.Placement
		if record.IsMigrating(r) {
			p = r.Migration.Other
		}
		if p != nil && !p.Leaving && r.Run && !record.HasFinished(r) && r.StandInFor == "" {
			list = append(list, schedule.Replica{UID: r.Uid, Host: p.NodeId, Zone: labels(p.NodeId)[schedule.ZoneLabel]})
		}
	}
	return list
}

const bootOverdue = "BootOverdue" // vmm.BootOverdue

// Relief is what a drain needs before it stops a VM. With the zero value, the VM may stop now.
type Relief struct {
	// Await is the name of a replica that must be in service first.
	Await string
	// StandIn creates a replica that serves until the VM is in service on another host.
	StandIn *logv1.CreateVMOp
	// Relieved is set if the VM has a stand-in. The VM may then leave even if the stand-in has taken the last free space.
	Relieved bool
}

// ReliefFor keeps a drain from stopping the last healthy replica. others are the other replicas, from State.Shown.
func ReliefFor(vm *logv1.VM, others []*logv1.VM) Relief {
	if st := vm.GetStatus(); replicaStateOf(vm) == starting && st.GetReason() == "HostReturned" && st.Replica >= portless {
		return Relief{Await: vm.Name} // the guest may still serve under a long lease, as the next report shows
	}
	if replicaStateOf(vm) < portless {
		return Relief{}
	}
	standsIn := func(r *logv1.VM) bool { return r.StandInFor == vm.Name && !r.Deleting }
	if slices.ContainsFunc(others, InService) {
		return Relief{Relieved: slices.ContainsFunc(others, standsIn)}
	}
	for _, r := range others {
		st := r.GetStatus()
		isStuck := r.Paused || st.GetPhase() == logv1.Phase_PHASE_UNREACHABLE || st.GetFailures() > 0 || st.GetBuildMessage() != "" ||
			st.GetReason() == bootOverdue
		if standsIn(r) || replicaStateOf(r) > down && !isStuck {
			return Relief{Await: r.Name, Relieved: standsIn(r)}
		}
	}
	// A second instance must not write the VM's data, or repeat the work of a program without clients.
	if len(vm.Spec.Volumes)+len(vm.Spec.AttachedShares()) > 0 || len(vm.Spec.NetworkInterfaces()) == 0 || replicaStateOf(vm) == portless || vm.StandInFor != "" {
		return Relief{}
	}
	spec := logv1.Clone(vm.Spec)
	spec.Prebuild = 0
	spec.Copies = 1
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	for _, i := range spec.NetworkInterfaces() {
		i.Address, i.Mac = "", ""
	}
	if f := spec.GetFlake(); f != nil && f.Attribute == "" {
		f.Attribute = vm.Name
	}
	return Relief{StandIn: &logv1.CreateVMOp{NamePrefix: vm.Name[:min(len(vm.Name), vmspec.MaxName/2)] + "-standin-", Spec: spec}}
}

// NeedsStandIn reports whether a stand-in still has a purpose. vm is its replica from State.Shown, and host is the
// host of that. Both may be nil.
func NeedsStandIn(standIn, vm *logv1.VM, host *logv1.Node) bool {
	return vm.GetRun() && !record.HasFinished(vm) && vm.Spec.Service == standIn.Spec.Service && (host.GetDrain() != nil || !InService(vm))
}

// Clause returns what the plan of a drain adds about the relief, after a semicolon, or "".
func (r Relief) Clause() string {
	switch {
	case r.Await != "":
		return fmt.Sprintf("; the VM is the last healthy replica, and runs until %s is in service", r.Await)
	case r.StandIn != nil:
		return "; the VM is the last healthy replica, so a temporary one starts first"
	}
	return ""
}

// StoppedReplicas has the replicas that the earlier steps of a dry run stop. The value reports whether the replica then starts on another host.
type StoppedReplicas map[string]bool

// Apply replaces the stopped ones among replicas with records that have those orders, and returns the list.
func (s StoppedReplicas) Apply(replicas []*logv1.VM) []*logv1.VM {
	for i, r := range replicas {
		if leaves, ok := s[r.Name]; ok {
			replicas[i] = logv1.Clone(r)
			replicas[i].Placement.Leaving, replicas[i].Placement.Held = leaves, !leaves
		}
	}
	return replicas
}
