package check

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/lan"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// floatingChecker checks floating addresses:
//   - The entry that makes a holder suspect, drains it or records its shutdown moves the address, if a host is ready.
//   - No entry moves an address away from a host that is ready, except to a healthy replica of the service that it follows.
//   - Such an address is with a healthy replica, if one is on a host that is ready. It may wait for its replica in a drain.
//   - Firewalls come before these rules: between hosts that stay up, a move closes no port, and one that opens a missed port is made.
//   - A host gives up an address of its table only without a lease, and at an answer of another machine.
//   - A host without a lease keeps no address at which another machine answers.
//   - No host takes the address of a machine outside the cluster.
//
// floatingMismatches adds that each address of a healed world has one holder, to which the clients send.
type floatingChecker struct {
	records map[string]*logv1.FloatingAddress // by key
	// held has the addresses of each machine after the last step of its router.
	held map[*world.Machine][]heldAddress
}

type heldAddress struct {
	address netip.Addr
	uid     string
	since   int64
}

const (
	addressMoves   = "a floating address is on a host that is ready"
	addressIsKept  = "a floating address is not given up without cause"
	addressFollows = "a floating address follows its service"
	addressYields  = "a floating address is not taken from another machine"
)

func (ck *floatingChecker) subscribe(w *env) {
	ck.held = map[*world.Machine][]heldAddress{}
	ck.records = map[string]*logv1.FloatingAddress{}
	w.onGap(func(state *cluster.State) { ck.records = newest.All[*logv1.FloatingAddress](newest.RecordsOf(state)) })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	on(w, func(e world.HolderStepped) { ck.onStep(w, e) })
}

// isReadyHolder reports whether a node, which may be nil, can hold the addresses of the LAN and will stay.
func isReadyHolder(n *logv1.Node) bool {
	if !fit.Responds(n) || n.Lost {
		return false
	}
	willStay := n.Drain == nil && n.Host.Shutdown == nil
	return willStay && n.Host.Network.GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT
}

// canHoldWithReplica reports whether a node, which may be nil or drained, can hold an address, and has a healthy replica of
// the service that the address follows.
func canHoldWithReplica(latest *newest.State, n *logv1.Node, floating *logv1.FloatingAddress) bool {
	if !fit.Responds(n) || n.Lost {
		return false
	}
	if n.Host.Shutdown != nil || n.Host.Network.GetMode() != logv1.NetworkMode_NETWORK_MODE_ROOT {
		return false
	}

	service := cmp.Or(floating.Service, bootspec.IngressService)
	serves := func(container *logv1.VM) bool { return container.Spec.Service == service && servesOn(container, n.Id) }
	for _, vm := range latest.VMs {
		if vm.Placement.GetNodeId() == n.Id && slices.ContainsFunc(record.Containers(vm), serves) {
			return true
		}
	}
	return false
}

// servesOn reports whether the state has a replica with an interface as healthy on a node.
func servesOn(vm *logv1.VM, node uint64) bool {
	isThere := vm.Placement.GetNodeId() == node && !vm.Placement.Held && len(vm.Attachments) > 0
	shouldRun := vm.Run && vm.FinishedRun != vm.RunGeneration
	phase := vm.Status.GetPhase()
	isServing := vm.Status.GetReplica() == serving && phase != logv1.Phase_PHASE_PENDING && phase != logv1.Phase_PHASE_FAILED
	return isThere && shouldRun && isServing
}

func (ck *floatingChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	for i := range entry {
		key := entry[i].Key
		old := ck.records[key]
		floating, _ := entry[i].Record.(*logv1.FloatingAddress)
		if floating == nil {
			delete(ck.records, key)
			continue
		}

		hasMoved := old != nil && old.Uid == floating.Uid && old.NodeId != floating.NodeId
		from := latest.Nodes[old.GetNodeId()]
		joinsReplica := canHoldWithReplica(latest, latest.Nodes[floating.NodeId], floating) && !canHoldWithReplica(latest, from, floating)
		opens, closes := firewallEffects(latest, floating, from, latest.Nodes[floating.NodeId])
		if hasMoved && closes {
			w.FailRun(addressIsAdmitted, "index %d: the move of %s to node %d may close a port", latest.Index, floating.Address, floating.NodeId)
		}

		hasCause := floating.UsedBy != "" || joinsReplica || opens || !isReadyHolder(from)
		if hasMoved && !hasCause {
			w.FailRun(addressIsKept, "index %d: %s moves from node %d, which is ready, to node %d",
				latest.Index, floating.Address, old.NodeId, floating.NodeId)
		}
		ck.records[key] = floating
	}

	for _, floating := range world.SortedValues(ck.records) {
		w.checks["floating"]++
		holder := latest.Nodes[floating.NodeId]

		// The holder in a backup may still have the address, until a user confirms that the old machines are off.
		isOfBackup := isUnconfirmed(latest.Meta) && holder.GetHost().GetInventoryPending()
		if floating.UsedBy != "" || w.Excuses(exemption.HolderOfOldCluster, isOfBackup) {
			continue
		}
		if w.excusesTask(cluster.AddressesTask, "", "") {
			continue
		}

		isFit := func(n *logv1.Node) bool {
			_, closes := firewallEffects(latest, floating, holder, n)
			return isReadyHolder(n) && !closes
		}
		admitsAll := func(n *logv1.Node) bool { return isFit(n) && !n.Host.Network.Firewall.GetFilters() }
		if missesPort(latest, floating, holder) && anyNode(latest, admitsAll) {
			w.FailRun(addressIsAdmitted, "index %d: %s stays on node %d, which blocks a port", latest.Index, floating.Address, floating.NodeId)
		}

		isIdeal := func(n *logv1.Node) bool { return isFit(n) && canHoldWithReplica(latest, n, floating) }
		if !isIdeal(holder) && anyNode(latest, isIdeal) {
			w.FailRun(addressFollows, "index %d: %s stays on node %d, and a host that is ready has a healthy replica of %s",
				latest.Index, floating.Address, floating.NodeId, floating.Service)
		}

		mayStay := isReadyHolder(holder) || canHoldWithReplica(latest, holder, floating)
		if !mayStay && anyNode(latest, isFit) {
			w.FailRun(addressMoves, "index %d: %s stays on node %d, and another host is ready\n%s",
				latest.Index, floating.Address, floating.NodeId, w.DescribeNodes())
		}
	}
}

// onStep checks the addresses that a machine has lost and holds after a step of its router.
func (ck *floatingChecker) onStep(w *env, step world.HolderStepped) {
	machine := step.Machine
	if step.Ended {
		delete(ck.held, machine)
		return
	}

	hasLease := machine.Floating.LeaseDeadline > machine.BootTime()
	for _, held := range ck.held[machine] {
		if !machine.Floating.Holds(held.address) {
			checkAddressLoss(w, step, held, hasLease)
		}
	}

	ck.held[machine] = nil
	for _, row := range machine.Floating.Rows {
		address := netip.MustParseAddr(row.Address)
		if !machine.Floating.Holds(address) {
			continue
		}
		ck.held[machine] = append(ck.held[machine], heldAddress{address, row.Uid, w.Now})

		if row.Address == lan.PrinterAddress {
			w.FailRun(addressYields, "%s holds %s, at which a printer answers", machine.Name, address)
		}
		rival := machine.Floating.Rival(address)
		if step.Ticked && !hasLease && rival != nil {
			w.FailRun(addressYields, "%s keeps %s without a lease, and %s answers at it", machine.Name, address, rival.Name)
		}
	}
}

// checkAddressLoss checks that a machine had a cause to lose an address in a step.
func checkAddressLoss(w *env, step world.HolderStepped, held heldAddress, hasLease bool) {
	machine := step.Machine
	isAssigned := slices.ContainsFunc(machine.Floating.Rows, func(row *logv1.FloatingAddress) bool {
		return row.Uid == held.uid && row.NodeId == machine.ID && row.Verified
	})
	if !isAssigned {
		return
	}

	wasAnswered := step.Answered == held.address
	if !hasLease && wasAnswered { // the host yields to another machine
		return
	}

	// An address that a paused router has not renewed expires by itself, and is missing until the next tick.
	release := netplan.HolderAction{Verb: netplan.Release, Address: held.address}
	if !slices.Contains(step.Actions, release) && w.PausedSince(machine, held.since-int64(2*time.Second)) {
		w.Excuse(exemption.HungHolder)
		return
	}
	w.FailRun(addressIsKept, "%s has lost %s (lease: %v, answer: %v)", machine.Name, held.address, hasLease, wasAnswered)
}

// floatingMismatches returns how the floating addresses of a host with a lease differ from the state.
func (w *env) floatingMismatches(state *cluster.State, machine *world.Machine) (why []string) {
	if !w.isRespondingMember(state, machine) {
		return nil
	}

	holder := machine.Floating
	for _, address := range holder.Held() {
		if state.FloatingAddress(address.String()).GetNodeId() != machine.ID {
			why = append(why, fmt.Sprintf("%s still holds %s", machine.Name, address))
		}
	}

	for _, floating := range state.FloatingAddresses() {
		address := netip.MustParseAddr(floating.Address)
		switch {
		case floating.NodeId != machine.ID:
		case !holder.Holds(address) || holder.LeaseDeadline <= machine.BootTime():
			why = append(why, fmt.Sprintf("%s does not hold %s with a lease", machine.Name, address))
		case holder.Rival(address) != nil:
			why = append(why, fmt.Sprintf("%s and %s both hold %s", machine.Name, holder.Rival(address).Name, address))
		case w.Net.Caches[address] != holder:
			why = append(why, fmt.Sprintf("%s holds %s, and clients send to another host", machine.Name, address))
		}
	}
	return why
}
