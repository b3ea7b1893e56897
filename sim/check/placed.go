package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// placedChecker checks placements:
//   - A guest starts and runs only where the newest state has placed it. So its resources and name
//     aren't released before it exits.
//   - No VM is placed on a host that is cordoned, suspect, shutting down, or lacks an epoch, a required label or a feature.
type placedChecker struct{}

func (ck *placedChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
	on(w, func(world.StateLoaded) { ck.checkAllGuests(w) })
	on(w, func(e world.GuestStarted) { ck.checkGuest(w, e.Guest, "is started") })
	on(w, func(e world.GuestResumed) { ck.checkGuest(w, e.Guest, "continues") })
	on(w, func(e world.GuestThawed) {
		if e.Guest.MayRunCode() {
			ck.checkGuest(w, e.Guest, "continues")
		}
	})
}

// onEntry checks the guests and new placements of the changed VMs.
func (ck *placedChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		if change.Old != nil {
			ck.checkGuestsOf(w, change.Old.Uid)
		}
		if change.New != nil && change.New.Uid != change.Old.GetUid() {
			ck.checkGuestsOf(w, change.New.Uid)
		}

		for _, placement := range bothPlacements(change.New) {
			isNew := placement != nil && placement.Incarnation.GetIndex() == latest.Index
			if isNew && !w.Excuses(exemption.SourceOfStoppedVM, isSourceOfStoppedVM(latest, change.New, placement)) {
				ck.checkPlacement(w, latest, change.New, placement)
			}
		}
	}
}

// isSourceOfStoppedVM reports whether the last entry has placed a stopped VM only so that its volumes can move from that host.
func isSourceOfStoppedVM(latest *newest.State, vm *logv1.VM, p *logv1.Placement) bool {
	isSource := p == vm.Placement && vm.Migration.GetId() == latest.Index
	hasVolumeElsewhere := slices.ContainsFunc(latest.VolumesOf(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId != p.NodeId })
	return isSource && vm.Deallocated && !hasVolumeElsewhere
}

// checkPlacement checks the host of a VM that the last entry has placed.
func (ck *placedChecker) checkPlacement(w *env, latest *newest.State, vm *logv1.VM, placement *logv1.Placement) {
	node := latest.Nodes[placement.NodeId]
	if why := w.whyUnsuitable(node, vm, placement); why != "" {
		w.FailRun("a VM is placed where it may be", "index %d: %s is placed on %s, which %s", latest.Index, vm.Name, node.GetName(), why)
	}
}

// whyUnsuitable describes why a node must not get a new placement of a VM, or returns "".
func (w *env) whyUnsuitable(node *logv1.Node, vm *logv1.VM, placement *logv1.Placement) string {
	host := node.GetHost()
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(vm.Spec.Require))) {
		if want := vm.Spec.Require[key]; host.GetFacts().GetLabels()[key] != want {
			return "lacks the label " + key + "=" + want
		}
	}

	switch {
	case node.GetCordoned():
		return "is cordoned"
	case host.GetShutdown() != nil:
		return "shuts down"
	case host.GetFacts().GetDiskHangs():
		return "has a hung disk"
	case host.GetSuspect():
		return "is suspect"
	case !hasActiveEpoch(node) || host.GetEpoch() != placement.Epoch:
		return "has no epoch, or another one"
	case !fit.HasFeatures(node, vm):
		return "lacks the Nix, bridges, KVM, CPU or hypervisor for it"
	case host.GetFacts().GetDiskShortage() != nil && !w.Excuses(exemption.DataOnFullHost, w.hadDataOn(vm, node.Id)):
		return "has a nearly full disk"
	}
	return ""
}

// hadDataOn reports whether a host had the snapshot of a VM, one of its volumes, or the shares that tie it, before the last entry.
func (w *env) hadDataOn(vm *logv1.VM, node uint64) bool {
	wasThere := func(volume *logv1.ClusterVolume) bool {
		isFound := slices.ContainsFunc(volume.GetLocating().GetFound(), func(c *logv1.FoundCopy) bool { return c.NodeId == node })
		return newest.Holds(vm, volume) && (hasFileOn(volume, node) || isFound)
	}
	old := w.before.VM(vm.Name)
	wasTiedThere := old.GetUid() == vm.Uid && old.ShareNodeId == node && record.IsTiedByShare(old)
	return vm.Restore.GetNodeId() == node || wasTiedThere || newest.Any(w.before, wasThere)
}

func (ck *placedChecker) checkGuestsOf(w *env, uid string) {
	for _, g := range w.RunningGuests[uid] {
		ck.checkGuest(w, g, "lives")
	}
}

func (ck *placedChecker) checkAllGuests(w *env) {
	w.EachGuest(func(g *world.Guest) {
		if g.MayRunCode() {
			ck.checkGuest(w, g, "lives")
		}
	})
}

// checkGuest checks that a guest is where its VM is placed. what is the verb for the alarm, such as "is started".
func (ck *placedChecker) checkGuest(w *env, guest *world.Guest, what string) {
	latest := &w.Newest
	if latest.VMs == nil {
		return
	}

	w.checks["placed"]++
	vm := latest.VMByUID(guest.Instance.UID)
	why := w.whyMisplaced(guest, vm)
	excuse := w.exemptionOf(guest)
	switch {
	case why != "" && excuse != nil:
		w.Excuse(excuse)
	case why != "":
		w.FailRun("a live VM is where it is placed", "index %d: %s %s on %s, and %s", latest.Index, guest.Instance, what, guest.Machine.Name, why)
	case excuse == nil:
		w.checkRecordedLease(guest, vm.Placement)
	}
}

// whyMisplaced describes how a guest differs from the placement of its VM, which may be nil, or returns "".
func (w *env) whyMisplaced(guest *world.Guest, vm *logv1.VM) string {
	placement := vm.GetPlacement()
	switch {
	case vm == nil:
		return "the state has no such VM"
	case placement == nil:
		return vm.Name + " is placed nowhere"
	case w.ByID(placement.NodeId) != guest.Machine || !isInstanceOf(guest.Instance, placement):
		return fmt.Sprintf("%s is placed on node %d by entry %d", vm.Name, placement.NodeId, placedAt(vm))
	}
	return ""
}

// isOutsideCluster reports whether the newest state has no say about a guest, or a restored cluster has applied nothing yet.
// Such a guest still counts as an instance. placedChecker counts its exemption for all checkers.
func (w *env) isOutsideCluster(guest *world.Guest) bool {
	return w.Newest.VMs == nil || w.exemptionOf(guest) != nil
}

// exemptionOf returns why a guest may exist without its placement, its addresses and its volumes, or nil.
func (w *env) exemptionOf(guest *world.Guest) *exemption.Exemption {
	switch {
	case guest.Machine.IsOnInOldCluster():
		return exemption.GuestOfOldCluster
	case w.isSuspendedForGood(guest):
		return exemption.FencedGuest
	case w.clients.WronglyOff[guest.Machine.ID] && hasNoLease(guest):
		return exemption.WronglyConfirmedOff
	}
	return nil
}

// hasNoLease reports whether no deadline ends a guest. Only a living shim enforces one.
func hasNoLease(guest *world.Guest) bool {
	return guest.Orphan || guest.Dir.LooserLease().Class == logv1.LeaseClass_LEASE_CLASS_NONE
}
