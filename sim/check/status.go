package check

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// statusMismatch compares the records of a placed VM with its machine, and describes a difference or
// returns "". A converged cluster has none:
//   - The status has the attempt and the spec that run, or the exit code of the last run.
//   - The recorded lease and the one that the shim enforces are those of the settings.
//   - Each host that should keep the VM's build has it, if another host can supply it.
func (w *env) statusMismatch(state *cluster.State, vm *logv1.VM) string {
	placement := vm.Placement
	machine := w.ByID(placement.GetNodeId())
	if machine == nil {
		return ""
	}

	w.checks["status"]++
	if placement.Node != state.Node(placement.NodeId).Name {
		return "is recorded on " + placement.Node + ", which has another name"
	}
	dir, _ := machine.Dirs.Get(vm.Uid)
	if dir == nil {
		return ""
	}
	if dir.Guest == nil {
		return exitMismatch(vm.Status, dir.Exit)
	}

	status := vm.Status
	describesGuest := status.Attempt == dir.Guest.Instance.Attempt && status.SpecGeneration == dir.SpecGeneration
	isSettled := status.AssignmentRevision == vm.AssignmentRevision && status.BuildMessage == ""
	if !describesGuest || !isSettled {
		return fmt.Sprintf("runs spec %d as %s with the assignment %d, and the status is %v",
			dir.SpecGeneration, dir.Guest.Instance, vm.AssignmentRevision, status)
	}
	if dir.Shim != nil { // only the shim counts suspensions
		if why := suspensionsMismatch(status.Suspensions, dir); why != "" {
			return why
		}
	}

	wantMs := leaseMsFor(vm, state.Settings(), dir)
	hasClass := placement.Lease == dir.Lease.Class && placement.Lease == w.leaseClassFor(vm, machine)
	hasLength := placement.LeaseMs == wantMs && dir.Lease.Ms == wantMs
	hasLease := hasClass && hasLength
	if !hasLease && !w.Excuses(exemption.LeaseWithoutShim, dir.Guest.Orphan) {
		return fmt.Sprintf("runs under the lease %+v, and the placement is %v", dir.Lease, placement)
	}
	return w.prebuildMismatch(state, vm)
}

// suspensionsMismatch describes a status that shows other suspensions than its instance has had, or returns "".
func suspensionsMismatch(shown *logv1.Suspensions, dir *world.Dir) string {
	actual := dir.Shim.Logic.Suspension
	hasLengths := shown.GetLastMs() == actual.Last/nanosPerMs && shown.GetLongestMs() == actual.Longest/nanosPerMs
	if shown.GetCount() != actual.Count || !hasLengths || dir.Guest.Suspensions > int(actual.Count) {
		return fmt.Sprintf("was suspended %d times, its shim has %+v, and the status has %v", dir.Guest.Suspensions, actual, shown)
	}
	return ""
}

// cautiousLeaseMs is the least short lease of a VM that its end kills, unless the spec has another one.
const cautiousLeaseMs = 15_000

// exitMismatch describes a status that shows another exit than the recorded one, which may be nil, or returns "".
func exitMismatch(status *logv1.VMStatus, exit *shim.Exit) string {
	if exit == nil || vocab.ReasonOf(status) != vocab.Exited {
		return ""
	}

	report := world.ExitReport(*exit)
	if status.Attempt != exit.Instance.Attempt || status.ExitCode != report.Code || status.Message != report.Message {
		return fmt.Sprintf("has ended with %+v, and the status is %v", *exit, status)
	}
	return ""
}

// leaseMsFor returns the length of the lease in the class of a VM's placement, or 0 for none.
func leaseMsFor(vm *logv1.VM, settings *logv1.Settings, dir *world.Dir) uint32 {
	switch vm.Placement.Lease {
	case logv1.LeaseClass_LEASE_CLASS_SHORT:
		// The spec that runs may be older than the newest one.
		isKilled := !dir.Suspends() || vm.Spec.OnLeaseEnd == blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
		if isKilled {
			return cmp.Or(vm.Spec.LeaseMs(), max(settings.LeaseMs, cautiousLeaseMs))
		}
		return cmp.Or(vm.Spec.LeaseMs(), settings.LeaseMs)
	case logv1.LeaseClass_LEASE_CLASS_LONG:
		return settings.LongLeaseMs
	}
	return 0
}

// leaseClassFor returns the class of lease that docs/spec/leases.md gives a VM on a machine.
func (w *env) leaseClassFor(vm *logv1.VM, machine *world.Machine) logv1.LeaseClass {
	mayEscapeShim := vm.Spec.GetBoot() == nil && !machine.HoldsForks()
	switch {
	case !hasSeveralHosts(&w.Newest):
		return logv1.LeaseClass_LEASE_CLASS_NONE
	case staysOnHost(vm) || mayEscapeShim:
		return logv1.LeaseClass_LEASE_CLASS_LONG
	case len(vm.Volumes) > 0: // data of an earlier spec may keep the VM on its host
		return max(vm.Placement.Lease, logv1.LeaseClass_LEASE_CLASS_LONG)
	}
	return logv1.LeaseClass_LEASE_CLASS_SHORT
}

func hasSeveralHosts(latest *newest.State) bool {
	hosts := 0
	for _, node := range latest.Nodes { // any order: counts up to two
		if node.Host != nil {
			hosts++
		}
		if hosts == 2 {
			return true
		}
	}
	return false
}

// prebuildMismatch describes a missing or needless standby of a VM, or returns "".
func (w *env) prebuildMismatch(state *cluster.State, vm *logv1.VM) string {
	mirrors := w.mirrorHostsToPrepare(vm)
	for _, id := range mirrors {
		if !slices.Contains(vm.PreparedNodes, id) {
			return fmt.Sprintf("has copies on the nodes %v, and prebuilds on %v", mirrors, vm.PreparedNodes)
		}
	}

	// A host with a copy counts unless it is absent or about to leave.
	needed := 0
	if vmspec.NixBuilt(vm.Spec) {
		needed = max(int(vm.Spec.Prebuild), 1)
	}
	counted := slices.DeleteFunc(slices.Clone(vm.PreparedNodes), func(id uint64) bool {
		return slices.Contains(mirrors, id) && !mayBeStandby(state.Node(id))
	})
	if len(counted) > max(needed, len(mirrors)) || slices.Contains(vm.PreparedNodes, vm.Placement.NodeId) {
		return fmt.Sprintf("needs %d standbys, and has the nodes %v", needed, vm.PreparedNodes)
	}
	return ""
}

// mirrorHostsToPrepare returns the other hosts with a mirror of a VM's volumes, if the VM needs a Nix build there.
func (w *env) mirrorHostsToPrepare(vm *logv1.VM) (hosts []uint64) {
	if !vmspec.NixBuilt(vm.Spec) {
		return nil
	}
	for _, volume := range w.Newest.VolumesOf(vm) {
		for _, c := range volume.Copies {
			isOtherMirror := c.GetMirror() != nil && c.NodeId != vm.Placement.NodeId
			if isOtherMirror && !slices.Contains(hosts, c.NodeId) {
				hosts = append(hosts, c.NodeId)
			}
		}
	}
	return hosts
}

// unusedPages describes the lease pages of a host's epoch that neither the settings nor a VM need.
// Such a page keeps the renewals frequent. A host with an orphan keeps its pages.
func (w *env) unusedPages(state *cluster.State, machine *world.Machine) (why []string) {
	host := state.Node(machine.ID).GetHost()
	hasOrphan := slices.ContainsFunc(machine.Guests, func(guest *world.Guest) bool { return guest.Orphan })
	if host == nil {
		return nil
	}

	neededMs := []uint32{state.Settings().LeaseMs, state.Settings().LongLeaseMs}
	state.Placed(machine.ID, func(vm *logv1.VM) bool {
		neededMs = append(neededMs, vm.Placement.GetTargetLeaseMs(), vm.Migration.GetOther().GetTargetLeaseMs())
		return true
	})

	for _, page := range world.SortedValues(machine.Pages) {
		isCurrent := page.Host.Epoch == host.Epoch && page.Host.Generation == w.Generation && page.Host.ID == fmt.Sprint(machine.ID)
		lengthMs := uint32(page.Lease / nanosPerMs)
		isUnused := isCurrent && !slices.Contains(neededMs, lengthMs)
		if isUnused && !w.Excuses(exemption.LeaseWithoutShim, hasOrphan) {
			why = append(why, fmt.Sprintf("%s keeps a lease of %d ms that no VM needs", machine.Name, lengthMs))
		}
	}
	return why
}
