package check

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The promises about services.
const (
	ServiceKeepsAddress = "a service keeps its own address"
	OnlyHealthyReplicas = "a service leads to healthy replicas"
	WithdrawnBeforeStop = "a replica is withdrawn before it stops"
	OneReplicaAtATime   = "a drain stops one replica at a time"
)

const serving = logv1.ReplicaState_REPLICA_STATE_SERVING

// servicesChecker checks the addresses of services, and which replicas get connections. The checker compares the
// plans of the hosts with the guests themselves, and uses no decision of core/network.
type servicesChecker struct {
	*env
	stops      map[*world.Guest]*replicaStop
	shutDownAt map[uint64]uint64 // by node id: the last entry after which the host was shut down
}

// replicaStop is the time from the entry that requires the end of a guest to its stop signal.
type replicaStop struct {
	index   uint64
	at      int64 // on the clock of the guest's machine
	wasUp   bool  // the guest may have had clients
	wasIdle bool  // the agent has reported no connections
}

func (ck *servicesChecker) subscribe(w *env) {
	*ck = servicesChecker{env: w, stops: map[*world.Guest]*replicaStop{}, shutDownAt: map[uint64]uint64{}}
	on(w, ck.onEntry)
	on(w, func(e world.GuestStarted) {
		if !e.Guest.MigratedIn { // the order to stop may be older than the guest
			ck.noteStops(e.Guest.Instance.UID)
		}
	})
	on(w, ck.onAction)
	on(w, ck.onObserved)
}

// otherReplicas returns the other replicas of a VM's service.
func otherReplicas(n *newest.State, vm *logv1.VM) []*logv1.VM {
	return slices.DeleteFunc(world.SortedValues(n.VMs), func(o *logv1.VM) bool {
		return o.Name == vm.Name || o.Spec.Service == "" || o.Spec.Service != vm.Spec.Service
	})
}

func (ck *servicesChecker) onEntry(world.EntryApplied) {
	for id, n := range ck.Newest.Nodes { // any order: each node has its own key
		if n.GetHost().GetShutdown().GetComplete() {
			ck.shutDownAt[id] = ck.Newest.Index
		}
	}
	for _, c := range ck.Newest.ChangedVMs {
		vm := c.New
		if vm == nil {
			continue
		}
		if !slices.Equal(c.Old.GetAttachments(), vm.Attachments) {
			ck.checkAddresses(c.Old, vm)
		}
		if vm.Spec.Service == "" {
			continue
		}
		ck.checks["services"]++
		for _, g := range ck.RunningGuests[vm.Uid] {
			if g.Dir.Guest != g || g.Instance.Index != vm.Placement.GetIncarnation().GetIndex() || g.Instance.Attempt != vm.Status.GetAttempt() {
				continue
			}
			if vm.Status.Replica == serving && vm.Spec.Health == nil && g.Dir.SpecGeneration == vm.SpecGeneration && g.Ready && !g.Listens() {
				ck.FailRun(OnlyHealthyReplicas, "index %d: %s is in service, and its guest does not listen yet", ck.Newest.Index, vm.Name)
			}
		}
		ck.noteStops(vm.Uid)
		if isStoppedByDrain(c.Old, vm) {
			ck.checkDrained(vm)
		}
	}
}

func (ck *servicesChecker) noteStops(uid string) {
	guests := ck.RunningGuests[uid]
	if host := ck.ByID(ck.Newest.VMByUID(uid).GetPlacement().GetNodeId()); host != nil {
		if dir, ok := host.Dirs.Get(uid); ok && dir.Guest != nil && dir.Guest.Halted { // continues if its live move fails
			guests = append(slices.Clip(guests), dir.Guest)
		}
	}
	for _, g := range guests {
		if ck.stops[g] == nil && g.Dir.Guest == g && !ck.env.shouldKeepRunning(g.Machine, g.Dir) {
			ck.stops[g] = &replicaStop{index: ck.Newest.Index, at: g.Machine.BootTime(), wasUp: g.Listens()}
		}
	}
}

// checkAddresses compares a VM's addresses with those of all VMs, and with its own before the entry.
func (ck *servicesChecker) checkAddresses(old, vm *logv1.VM) {
	for i, a := range vm.Attachments {
		if needsOne := vm.Spec.Service != "" && fit.IsRouted(a) && i < len(vm.Spec.NetworkInterfaces()); needsOne != (a.ServiceAddress != "") {
			ck.FailRun(ServiceKeepsAddress, "index %d: %s of the service %q has {%v}", ck.Newest.Index, vm.Name, vm.Spec.Service, a)
		}
		for _, other := range append(world.SortedValues(ck.Newest.VMs), old) {
			for _, o := range other.GetAttachments() {
				shares := other.Spec.Service == vm.Spec.Service && o.Network == a.Network
				differs := a.ServiceAddress != "" && o.ServiceAddress != "" &&
					shares != (a.ServiceAddress == o.ServiceAddress && a.ServiceAddress6 == o.ServiceAddress6)
				if differs || a.Address != "" && o.Address != "" && (a.Address == o.ServiceAddress || a.ServiceAddress == o.Address) {
					ck.FailRun(ServiceKeepsAddress, "index %d: %s has {%v}, and %s has or had {%v}", ck.Newest.Index, vm.Name, a, other.Name, o)
				}
			}
		}
	}
}

func isHealthy(n *newest.State, vm *logv1.VM) bool {
	return vm.Run && vm.Placement != nil && vm.Status.GetReplica() >= logv1.ReplicaState_REPLICA_STATE_PORTLESS && fit.Responds(n.Nodes[vm.Placement.NodeId])
}

// isMissing reports whether a replica that should run is unhealthy, or on its way to another host.
func isMissing(n *newest.State, vm *logv1.VM) bool {
	isStopped := !vm.Run || vm.Placement.GetHeld() || vm.FinishedRun == vm.RunGeneration
	if isStopped || vm.Paused {
		return false
	}
	return !isHealthy(n, vm) || vm.Placement.Leaving
}

// isStoppedByDrain reports whether a change of a VM is a drain's order to leave, or to stop on its host.
func isStoppedByDrain(old, vm *logv1.VM) bool {
	was := old.GetPlacement()
	is := vm.Placement
	if is == nil || was.GetLeaving() || was.GetHeld() {
		return false
	}
	hasOtherCause := is.Evacuated || is.UnlessRun || vm.Migration.GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING
	return is.Held || (is.Leaving && !hasOtherCause)
}

// checkDrained checks that a drain stops a healthy replica only while no other one is missing, on any host.
func (ck *servicesChecker) checkDrained(vm *logv1.VM) {
	n := &ck.Newest
	if !isHealthy(n, vm) {
		return
	}

	for _, other := range otherReplicas(n, vm) {
		// Nobody waits for a held replica, so the same entry may go on to restart the next one.
		leavesNext := vm.Placement.Held && ck.isJustStopped(other) && isHealthy(n, other)
		if isMissing(n, other) && !leavesNext {
			ck.FailRun(OneReplicaAtATime, "index %d: %s is stopped on %s, and %s is not in service", n.Index, vm.Name, vm.Placement.Node, other.Name)
		}
	}
}

// isJustStopped reports whether a drain has stopped a VM in the newest entry.
func (ck *servicesChecker) isJustStopped(vm *logv1.VM) bool {
	for _, c := range ck.Newest.ChangedVMs {
		if c.Name == vm.Name {
			return isStoppedByDrain(c.Old, vm)
		}
	}
	return false
}

func (ck *servicesChecker) onObserved(e world.HostObserved) {
	for _, d := range e.Observed.Done {
		ck.noteStops(d.UID) // the end of a build makes a restart due
		if dir, ok := e.Machine.Dirs.Get(d.UID); ok && ck.stops[dir.Guest] != nil && d.Sockets.Listening != nil && d.Sockets.Connections == 0 {
			ck.stops[dir.Guest].wasIdle = true
		}
	}
}

// onAction checks a stop signal that comes before the end of the grace period.
func (ck *servicesChecker) onAction(e world.ActionOrdered) {
	m := e.Daemon.Machine
	a := e.Action
	dir, ok := m.Dirs.Get(a.Instance.UID)
	if !ok || a.Verb != vmm.Stop {
		return
	}
	if ck.stops[dir.Guest] == nil {
		if dir.Guest != nil && a.Assignment.GetSpec().GetService() == "" { // the VM may join a service after its first signal
			ck.stops[dir.Guest] = &replicaStop{}
		}
		return
	}
	g := dir.Guest
	s := *ck.stops[dir.Guest]
	spec := a.Assignment.GetSpec()
	ck.stops[g].index = 0 // only the first signal counts
	grace := spec.StopGraceMs()
	if _, ordered := newest.OrderedGrace(a.Assignment, a.Instance.Index, dir.RunGeneration); ordered {
		grace = a.Assignment.PowerOrder.GetStopGraceMs()
	}
	wasUp := s.wasUp && !ck.PausedSince(m, g.ForkedAt) && !g.Paused && g.FailedProbes == 0
	hasClients := spec.GetService() != "" && len(spec.NetworkInterfaces()) > 0
	if s.index == 0 || !wasUp || !hasClients || m.ShutdownSince(g.ForkedAt) || m.BootTime()-s.at >= int64(grace)*1e6 {
		return
	}
	ck.checks["services"]++
	if !s.wasIdle {
		ck.FailRun(WithdrawnBeforeStop, "%s stops %s, which has open connections", m.Name, a.Assignment.Name)
	}
	for _, other := range ck.Machines {
		node := ck.Newest.Nodes[other.ID]
		isNode := ck.ByID(other.ID) == other // and not a machine whose clone has taken over the node
		if other.Table == nil || other.Generation != ck.Generation || !isNode || !fit.Responds(node) || node.Lost ||
			max(node.Host.HeardRevision, ck.shutDownAt[node.Id]) >= s.index || node.Host.Shutdown != nil {
			continue
		}
		for _, i := range g.Nets {
			if p, _ := netip.ParsePrefix(i.Address); other.Table.ReplicaAt(p.Addr()).Chosen {
				ck.FailRun(WithdrawnBeforeStop, "%s stops %s, and %s still leads connections to it", m.Name, a.Assignment.Name, other.Name)
			}
		}
	}
}

// serviceMismatches returns how the choices of a host in a healed world differ from the guests.
func serviceMismatches(w *world.World, m *world.Machine) (why []string) {
	for _, vm := range world.SortedValues(w.Newest.VMs) {
		runs := slices.ContainsFunc(w.RunningGuests[vm.Uid], func(g *world.Guest) bool { return g.Listens() && !g.Paused })
		works := runs && vm.Status.GetHealth() != logv1.HealthState_HEALTH_STATE_UNHEALTHY &&
			vm.Status.GetBoot().GetState() != logv1.BootState_BOOT_STATE_FAILED
		for _, a := range vm.Attachments {
			if a.ServiceAddress == "" || vm.Placement != nil && !fit.Responds(w.Newest.Nodes[vm.Placement.NodeId]) ||
				works && vm.Status.GetBoot().GetState() == logv1.BootState_BOOT_STATE_BOOTING {
				continue
			}
			chosen := m.Table.Destinations(netplan.FrontAt(netip.MustParseAddr(a.ServiceAddress)))
			if slices.Contains(chosen, netip.MustParseAddrPort(a.Address+":0")) != works {
				why = append(why, fmt.Sprintf("%s leads %s to %v, and %s at %s has {%v}", m.Name, vm.Spec.Service, chosen, vm.Name, a.Address, vm.Status))
			}
		}
	}
	return why
}

// crowding returns a number that orders hosts by the other replicas of a VM's service on them, and then in their zones.
func crowding(n *newest.State, vm *logv1.VM, host *logv1.Node) (sum float64) {
	zoneOf := func(o *logv1.Node) string {
		return cmp.Or(o.GetTags().GetLabels()["zone"], o.GetHost().GetFacts().GetLabels()["zone"])
	}
	for _, o := range otherReplicas(n, vm) {
		p := o.Placement
		if state := o.Migration.GetState(); state != 0 && state <= logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
			p = o.Migration.Other
		}
		if p == nil || p.Leaving || !o.Run || o.FinishedRun == o.RunGeneration {
			continue
		}
		if p.NodeId == host.Id {
			sum += 1000
		}
		if zoneOf(host) != "" && zoneOf(host) == zoneOf(n.Nodes[p.NodeId]) {
			sum += 10
		}
	}
	return sum
}
