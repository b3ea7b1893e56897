package check

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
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
	stops      map[attemptInGuest]*replicaStop
	shutDownAt map[uint64]uint64     // by node id: the last entry after which the host was shut down
	inspected  map[inspection]string // the container of each pending inspection
}

type inspection struct {
	daemon *world.Daemon
	action uint64
}

// replicaStop is the time from the entry that requires the end of a guest to its stop signal.
type replicaStop struct {
	index   uint64
	at      int64 // on the clock of the guest's machine
	wasUp   bool  // the guest may have had clients
	wasIdle bool  // the agent has reported no connections
}

func (ck *servicesChecker) subscribe(w *env) {
	*ck = servicesChecker{env: w, stops: map[attemptInGuest]*replicaStop{}, shutDownAt: map[uint64]uint64{}, inspected: map[inspection]string{}}
	on(w, ck.onEntry)
	on(w, func(e world.GuestStarted) {
		if !e.Guest.MigratedIn { // the request to stop may be older than the guest
			ck.noteStops(e.Guest.Instance.UID)
		}
	})
	on(w, func(e world.ContainerStarted) { ck.noteStops(e.Guest.Instance.UID) })
	on(w, ck.onAction)
	on(w, ck.onObserved)
}

// allContainers returns the containers of all VMs, each as a VM of its own.
func allContainers(latest *newest.State) (list []*logv1.VM) {
	for _, vm := range world.SortedValues(latest.VMs) {
		list = append(list, record.Containers(vm)...)
	}
	return list
}

// attemptsIn returns the newest attempt of each container of a guest.
func attemptsIn(guest *world.Guest) (list []attemptInGuest) {
	if len(guest.Containers) == 0 {
		return []attemptInGuest{{guest: guest}}
	}
	for _, c := range guest.Containers {
		list = append(list, attemptInGuest{guest, c.Name, c.Attempt})
	}
	return list
}

// otherReplicas returns the other replicas of a container's service.
func otherReplicas(latest *newest.State, vm *logv1.VM) (list []*logv1.VM) {
	if vm.Spec.Service == "" {
		return nil
	}
	for _, other := range allContainers(latest) {
		if other.Name != vm.Name && other.Spec.Service == vm.Spec.Service {
			list = append(list, other)
		}
	}
	return list
}

func (ck *servicesChecker) onEntry(e world.EntryApplied) {
	for id, node := range ck.Newest.Nodes { // any order: each node has its own key
		if node.GetHost().GetShutdown().GetComplete() {
			ck.shutDownAt[id] = ck.Newest.Index
		}
	}

	for _, change := range ck.Newest.ChangedVMs {
		if change.New == nil {
			continue
		}
		for _, container := range record.Containers(change.New) {
			ck.checkContainer(change, container)
			if ck.isMovedOfflineByDrain(change, e.Changes) {
				ck.checkDrained(container)
			}
		}
	}
}

func (ck *servicesChecker) checkContainer(change newest.VMChange, container *logv1.VM) {
	hasSameAttachments := slices.EqualFunc(change.Old.GetAttachments(), change.New.Attachments, logv1.Equal)
	if !hasSameAttachments || !logv1.Equal(change.Old.GetSpec(), change.New.Spec) {
		ck.checkAddresses(change.Old, container)
	}
	if container.Spec.Service == "" {
		return
	}

	ck.checks["services"]++
	ck.checkListens(change.New, container)
	ck.noteStops(container.Uid)
	if isStoppedByDrain(change.Old, container) {
		ck.checkDrained(container)
	}
}

// checkListens checks that a replica without a health check is in service only if its guest listens.
func (ck *servicesChecker) checkListens(vm, container *logv1.VM) {
	if container.Status.GetReplica() != serving || container.Spec.Health != nil {
		return
	}

	for _, guest := range ck.RunningGuests[vm.Uid] {
		isOfStatus := guest.Dir.Guest == guest && guest.Instance.Index == placedAt(vm) && guest.Instance.Attempt == vm.Status.Attempt
		runsNewestSpec := guest.Dir.SpecGeneration == vm.SpecGeneration
		if !isOfStatus || !runsNewestSpec {
			continue
		}

		name := record.ContainerName(container)
		if c := guest.Container(name); c != nil && (c.Attempt != container.Status.Attempt || c.Exit != nil) {
			continue // the report is on its way
		}
		if guest.Ready && !guest.ContainerListens(name) {
			ck.FailRun(OnlyHealthyReplicas, "index %d: %s is in service, and its guest does not listen yet", ck.Newest.Index, container.Name)
		}
	}
}

// noteStops records the guests of a VM whose end the newest state requires for the first time.
func (ck *servicesChecker) noteStops(uid string) {
	guests := ck.RunningGuests[uid]
	placement := ck.Newest.VMByUID(uid).GetPlacement()
	if host := ck.ByID(placement.GetNodeId()); host != nil {
		// A halted guest continues if its live move fails.
		dir, hasDir := host.Dirs.Get(uid)
		if hasDir && dir.Guest != nil && dir.Guest.Halted {
			guests = append(slices.Clip(guests), dir.Guest)
		}
	}

	for _, guest := range guests {
		if guest.Dir.Guest != guest {
			continue
		}
		for _, attempt := range attemptsIn(guest) {
			if ck.stops[attempt] == nil && ck.mustEnd(attempt) {
				ck.stops[attempt] = &replicaStop{index: ck.Newest.Index, at: guest.Machine.BootTime(), wasUp: guest.ContainerListens(attempt.container)}
			}
		}
	}
}

// mustEnd reports whether the newest state requires the end of a guest, or of one of its containers.
func (ck *servicesChecker) mustEnd(attempt attemptInGuest) bool {
	guest := attempt.guest
	if !ck.shouldKeepRunning(guest.Machine, guest.Dir) {
		return true
	}

	c := guest.Container(attempt.container)
	desired := newest.DesiredContainerOf(ck.Newest.VMByUID(guest.Instance.UID), attempt.container)
	return c != nil && (desired.GetStopped() || desired.GetRunGeneration() != c.RunGeneration)
}

// checkAddresses compares a VM's addresses with those of all VMs, and with its own before the entry.
func (ck *servicesChecker) checkAddresses(old, vm *logv1.VM) {
	for i, own := range vm.Attachments {
		isOfNewestSpec := i < len(vm.Spec.NetworkInterfaces())
		needsServiceAddress := vm.Spec.Service != "" && fit.IsRouted(own) && isOfNewestSpec
		if needsServiceAddress != (own.ServiceAddress != "") {
			ck.FailRun(ServiceKeepsAddress, "index %d: %s of the service %q has {%v}", ck.Newest.Index, vm.Name, vm.Spec.Service, own)
		}

		for _, other := range append(allContainers(&ck.Newest), record.Containers(old)...) {
			for _, theirs := range other.GetAttachments() {
				isSameService := other.Spec.Service == vm.Spec.Service && theirs.Network == own.Network
				if !serviceAddressesAgree(own, theirs, isSameService) {
					ck.FailRun(ServiceKeepsAddress, "index %d: %s has {%v}, and %s has or had {%v}",
						ck.Newest.Index, vm.Name, own, other.Name, theirs)
				}
			}
		}
	}
}

// serviceAddressesAgree reports whether two attachments share their service addresses exactly if they are of the same
// service and network. No service may have the address of a VM.
func serviceAddressesAgree(a, b *logv1.Attachment, isSameService bool) bool {
	if a.ServiceAddress != "" && b.ServiceAddress != "" {
		areEqual := a.ServiceAddress == b.ServiceAddress && a.ServiceAddress6 == b.ServiceAddress6
		if areEqual != isSameService {
			return false
		}
	}

	if a.Address == "" || b.Address == "" {
		return true
	}
	return a.Address != b.ServiceAddress && b.Address != a.ServiceAddress
}

// isHealthy reports whether a replica should run, and is reported as healthy by a host that responds.
func isHealthy(latest *newest.State, vm *logv1.VM) bool {
	if !vm.Run || vm.Placement == nil {
		return false
	}
	return vm.Status.GetReplica() >= logv1.ReplicaState_REPLICA_STATE_PORTLESS && fit.Responds(latest.Nodes[vm.Placement.NodeId])
}

// isMissing reports whether a replica that should run is unhealthy, or on its way to another host.
func isMissing(latest *newest.State, vm *logv1.VM) bool {
	isStopped := !vm.Run || vm.Placement.GetHeld() || vm.FinishedRun == vm.RunGeneration
	if isStopped || vm.Paused {
		return false
	}
	return !isHealthy(latest, vm) || vm.Placement.Leaving
}

// isStoppedByDrain reports whether a change of a VM is a drain's request to leave, or to stop on its host.
func isStoppedByDrain(old, vm *logv1.VM) bool {
	placement := vm.Placement
	wasStopped := old.GetPlacement().GetLeaving() || old.GetPlacement().GetHeld()
	if placement == nil || wasStopped {
		return false
	}

	movesOffline := vm.Migration.GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING
	hasOtherCause := placement.Evacuated || placement.UnlessRun || movesOffline
	return placement.Held || (placement.Leaving && !hasOtherCause)
}

// checkDrained checks that a drain stops a healthy replica only while no other one is missing, on any host.
func (ck *servicesChecker) checkDrained(vm *logv1.VM) {
	latest := &ck.Newest
	if !isHealthy(latest, vm) {
		return
	}

	for _, other := range otherReplicas(latest, vm) {
		// Nobody waits for a held replica, so the same entry may go on to restart the next one.
		leavesNext := vm.Placement.Held && ck.isJustStopped(other) && isHealthy(latest, other)
		stopsTogether := other.Uid == vm.Uid
		if isMissing(latest, other) && !leavesNext && !stopsTogether {
			ck.FailRun(OneReplicaAtATime, "index %d: %s is stopped on %s, and %s is not in service",
				latest.Index, vm.Name, vm.Placement.Node, other.Name)
		}
	}
}

// isJustStopped reports whether a drain has stopped a VM in the newest entry.
func (ck *servicesChecker) isJustStopped(vm *logv1.VM) bool {
	for _, c := range ck.Newest.ChangedVMs {
		if c.Name == record.VMName(vm) {
			return isStoppedByDrain(c.Old, vm)
		}
	}
	return false
}

// onObserved records the stopping guests whose agents report no connections.
func (ck *servicesChecker) onObserved(e world.HostObserved) {
	for _, done := range e.Observed.Done {
		ck.noteStops(done.UID) // the end of a build makes a restart due

		key := inspection{e.Machine.Daemon, done.Action}
		container := ck.inspected[key]
		delete(ck.inspected, key)

		dir, hasDir := e.Machine.Dirs.Get(done.UID)
		isIdle := done.Sockets.Listening != nil && done.Sockets.Connections == 0
		if !hasDir || !isIdle || dir.Guest == nil {
			continue
		}
		for _, attempt := range attemptsIn(dir.Guest) {
			if stop := ck.stops[attempt]; stop != nil && attempt.container == container {
				stop.wasIdle = true
			}
		}
	}
}

func (ck *servicesChecker) onAction(e world.ActionIssued) {
	action := e.Action
	if action.Inspect {
		ck.inspected[inspection{e.Daemon, action.ID}] = action.Container
	}
	dir, ok := e.Daemon.Machine.Dirs.Get(action.Instance.UID)
	if !ok || dir.Guest == nil || !isOneOf(action.Verb, vmm.Stop, vmm.StopContainer) {
		return
	}

	for _, attempt := range attemptsIn(dir.Guest) {
		if action.Verb == vmm.Stop || action.Container == attempt.container {
			ck.checkSignal(attempt, action)
		}
	}
}

// checkSignal checks a stop signal that comes before the end of the grace period.
func (ck *servicesChecker) checkSignal(attempt attemptInGuest, action vmm.Action) {
	spec := vmspec.ContainerSpec(action.Assignment.GetSpec(), attempt.container)
	stop := ck.stops[attempt]
	if stop == nil {
		// The VM may join a service after its first signal. The empty record exempts the later signals.
		if spec.GetService() == "" {
			ck.stops[attempt] = &replicaStop{}
		}
		return
	}

	// Only the first signal counts.
	requestedAt := stop.index
	stop.index = 0
	if requestedAt == 0 || !ck.mayHaveHadClients(attempt, spec) {
		return
	}

	ck.checks["services"]++
	host := attempt.guest.Machine.Name
	name := bootspec.JoinName(action.Assignment.Name, attempt.container)
	if !stop.wasIdle && !ck.mayStopEarly(attempt, spec, action) {
		ck.FailRun(WithdrawnBeforeStop, "%s stops %s, which has open connections", host, name)
	}
	for _, other := range ck.Machines {
		if ck.mustHaveApplied(other, requestedAt) && leadsTo(other, attempt) && !ck.mayStopEarly(attempt, spec, action) {
			ck.FailRun(WithdrawnBeforeStop, "%s stops %s, and %s still leads connections to it", host, name, other.Name)
		}
	}
}

// mayHaveHadClients reports whether a container that gets its stop signal was a working replica.
func (ck *servicesChecker) mayHaveHadClients(attempt attemptInGuest, spec *blixardv1.VMSpec) bool {
	if spec.GetService() == "" || len(spec.NetworkInterfaces()) == 0 {
		return false
	}

	guest := attempt.guest
	stop := ck.stops[attempt]
	wasServing := stop.wasUp && !guest.Paused && !guest.HasLeft && guest.FailedProbes == 0
	if c := guest.Container(attempt.container); c != nil {
		wasServing = wasServing && c.Ready && !c.AskedToStop && c.FailedProbes == 0
	}
	return wasServing
}

// mayStopEarly reports whether a replica may get its stop signal before it is withdrawn.
func (ck *servicesChecker) mayStopEarly(attempt attemptInGuest, spec *blixardv1.VMSpec, action vmm.Action) bool {
	guest := attempt.guest
	graceMs := spec.StopGraceMs()
	if desired := newest.DesiredContainerOf(action.Assignment, action.Container); desired != nil && desired.StopGraceMs != nil {
		graceMs = desired.GetStopGraceMs()
	} else if _, isRequested := newest.RequestedGrace(action.Assignment, action.Instance.Index, guest.Dir.RunGeneration); isRequested {
		graceMs = action.Assignment.PowerRequest.GetStopGraceMs()
	}

	machine := guest.Machine
	begunAt := ck.stops[attempt].at
	if machine.ShutdownSince(guest.ForkedAt) {
		const shutdownLimitMs = 5000
		graceMs = min(graceMs, shutdownLimitMs)

		// A shutdown begins the withdrawal without a request of the cluster.
		begunAt = min(begunAt, machine.Clock.BootTime(max(guest.ShutdownAt, guest.ForkedAt)))
	}

	isOverdue := machine.BootTime()-begunAt >= int64(graceMs)*nanosPerMs
	return ck.Excuses(exemption.WithdrawalTimesOut, isOverdue)
}

// mustHaveApplied reports whether the cluster has to wait until the table of a machine has the entry with an index.
func (ck *servicesChecker) mustHaveApplied(machine *world.Machine, index uint64) bool {
	isReplacedByClone := ck.ByID(machine.ID) != machine
	if machine.Table == nil || machine.Generation != ck.Generation || isReplacedByClone {
		return false
	}

	node := ck.Newest.Nodes[machine.ID]
	if !fit.Responds(node) || node.Lost || node.Host.Shutdown != nil {
		return false
	}

	// Nobody has waited for a host that was silent or shut down since the entry.
	return node.Host.LivenessRevision < index && ck.shutDownAt[node.Id] < index
}

// leadsTo reports whether the table of a machine gives new connections to a container of a guest.
func leadsTo(machine *world.Machine, attempt attemptInGuest) bool {
	nets := attempt.guest.Nets
	if pod := attempt.guest.Dir.Pod; pod != nil {
		container, _ := bootspec.FindContainer(pod.Spec, attempt.container)
		nets = nets[container.FirstInterface:][:len(container.Spec.Interfaces)]
	}

	for _, nic := range nets {
		prefix, _ := netip.ParsePrefix(nic.Address) // an interface may have no address
		if machine.Table.ReplicaAt(prefix.Addr()).Chosen || isChosenUpstream(machine.Table, prefix.Addr()) {
			return true
		}
	}
	return false
}

// serviceMismatches returns how the choices of a host in a healed world differ from the guests.
func serviceMismatches(w *world.World, machine *world.Machine) (why []string) {
	for _, vm := range allContainers(&w.Newest) {
		boot := vm.Status.GetBoot().GetState()
		works := takesConnections(w, vm)

		// Either choice is right for these replicas.
		isOnSilentHost := vm.Placement != nil && !fit.Responds(w.Newest.Nodes[vm.Placement.NodeId])
		isStillBooting := works && boot == logv1.BootState_BOOT_STATE_BOOTING
		if isOnSilentHost || isStillBooting {
			continue
		}

		why = append(why, clientsSentAway(w, machine, vm)...)
		for _, attachment := range vm.Attachments {
			if attachment.ServiceAddress == "" {
				continue
			}

			front := netplan.FrontendAt(netip.MustParseAddr(attachment.ServiceAddress))
			chosen := machine.Table.Destinations(front)
			isChosen := slices.Contains(chosen, netip.MustParseAddrPort(attachment.Address+":0"))
			mustYield, mayYield := yieldsToOthers(w, vm, attachment.ServiceAddress)
			if want := works && !mustYield; isChosen != want && (isChosen || !mayYield) {
				why = append(why, fmt.Sprintf("%s leads %s to %v, and %s at %s has {%v}",
					machine.Name, vm.Spec.Service, chosen, vm.Name, attachment.Address, vm.Status))
			}
		}
	}
	return why
}

// clientsSentAway returns the published ports that a host with root leads to other hosts, although its own replica is healthy.
func clientsSentAway(w *world.World, machine *world.Machine, vm *logv1.VM) (why []string) {
	isRoot := w.Newest.Nodes[machine.ID].GetHost().GetNetwork().GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT
	if !isRoot || vm.Spec.Service == "" || !servesOn(vm, machine.ID) {
		return nil
	}

	for _, forward := range forwardsOf(vm) {
		for _, to := range machine.Table.Destinations(forward.Frontend(forward.First)) {
			if !machine.Table.ReplicaAt(to.Addr()).Local {
				why = append(why, fmt.Sprintf("%s has %s, and leads the port %d to %s", machine.Name, vm.Name, forward.First, to))
			}
		}
	}
	return why
}

// takesConnections reports whether the guest of a replica executes and listens, whatever its health is.
func takesConnections(w *world.World, vm *logv1.VM) bool {
	listens := slices.ContainsFunc(w.RunningGuests[vm.Uid], func(guest *world.Guest) bool {
		return guest.ContainerListens(record.ContainerName(vm)) && !guest.Paused && !guest.Suspended
	})
	return listens && vm.Status.GetBoot().GetState() != logv1.BootState_BOOT_STATE_FAILED
}

// yieldsToOthers reports whether a replica is unhealthy, and another one behind the address of its service is certainly
// or possibly healthy.
func yieldsToOthers(w *world.World, vm *logv1.VM, address string) (must, may bool) {
	const unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
	if vm.Status.GetHealth() != unhealthy {
		return false, false
	}

	for _, other := range otherReplicas(&w.Newest, vm) {
		hasAddress := slices.ContainsFunc(other.Attachments, func(a *logv1.Attachment) bool { return a.ServiceAddress == address })
		if hasAddress && takesConnections(w, other) && other.Status.Health != unhealthy {
			may = true
			must = must || isHealthy(&w.Newest, other)
		}
	}
	return must, may
}
