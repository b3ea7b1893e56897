package vmm

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A replica of a service gets connections once it is ready, and is withdrawn before each orderly stop:
//
//	this host                         leader                          all hosts
//	reports WITHDRAWN            ──►  changes the VM's row       ──►  lead no new connection to the VM
//	waits for open connections   ◄──  confirms, in a Grant       ◄──  report the revision of their routers
//	issues Stop
//
// The grace period limits the whole withdrawal, so a stop needs no quorum.

// Sockets is the result of a Probe with Inspect. A guest can report anything.
type Sockets struct {
	// Listening has the TCP and UDP ports at which other machines can reach a program.
	Listening []uint16
	// Connections is the number of open TCP connections to these ports.
	Connections int
}

// replica is the state of a live workload as a replica.
type replica struct {
	check       *blixardv1.Health // of the spec that the instance was started with
	hadListened bool              // an earlier instance has listened

	inspectID     uint64 // ID of the pending Probe, or 0
	nextInspectAt int64
	upAt          int64 // when the guest was first found to have booted
	mayListen     bool  // the guest listens at some port, or has no agent that could tell
	listens       bool  // the guest listens at a port that makes it ready
	listensAt     int64 // since when
	takesClients  bool  // clients no longer wait for the first result of the health check
	overdue       bool  // the guest has had its time to listen
	withdrawal
}

// forNextInstance returns the state with which the next instance begins. That instance gets more time to listen if
// an earlier one has listened, unless a later one has let that time pass.
func (r replica) forNextInstance() replica {
	mayListenAgain := r.hadListened && !r.overdue
	return replica{hadListened: r.listens || mayListenAgain}
}

const (
	// The first interval between two inspections applies while a start or a stop waits for the result.
	inspectInterval     = 250 * milli
	slowInspectInterval = 5 * second
	// A replica without a health check has this time to listen: usually, with published ports, and if an earlier instance has listened.
	listenWait          = 5 * second
	publishedListenWait = 60 * second
	repeatedListenWait  = 300 * second
	// checkWait is how long clients wait for the health check of a restarted replica that listens. An update of the only
	// replica then fails no request while its program warms up. After a first start they don't wait, as in Docker.
	checkWait = 15 * second
	// shortWithdrawal is the time for open connections during a shutdown of the host, and in a guest without an agent.
	shortWithdrawal = 5 * second
)

func (m *workload) isReplica() bool { return m.spec().GetService() != "" }

// replicaState returns Observation.replica.
func (m *workload) replicaState() logv1.ReplicaState {
	if !m.isReplica() || !m.unit.isCurrent() || !m.mayBeAlive() {
		return logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
	}

	// The target of a move inherits the last state, which is true only of a guest that continues there.
	continuesOnTarget := m.unit.isHandedOver() && !m.unit.Want.Migration.Offline
	if m.unit.Seen.Liveness != Alive && !continuesOnTarget {
		return logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
	}

	r := &m.replica
	hasBootFailed := m.unit.Seen.Boot.GetState() == logv1.BootState_BOOT_STATE_FAILED
	isStopping := r.begunAt != 0 || m.wasAskedToStop()
	isPausing := m.unit.Want.Paused || m.unit.Seen.DiskFull
	switch {
	case hasBootFailed:
		return logv1.ReplicaState_REPLICA_STATE_DOWN
	case isStopping || isPausing:
		return logv1.ReplicaState_REPLICA_STATE_WITHDRAWN
	case m.health.isUnhealthy():
		return logv1.ReplicaState_REPLICA_STATE_FALLBACK
	case m.health.isHealthy():
		return logv1.ReplicaState_REPLICA_STATE_SERVING
	}

	// Without a health check, the guest's ports decide.
	if m.healthCheck() == nil {
		switch {
		case r.listens, r.overdue && r.mayListen:
			return logv1.ReplicaState_REPLICA_STATE_SERVING
		case r.overdue:
			return logv1.ReplicaState_REPLICA_STATE_PORTLESS
		}
	}

	if r.takesClients {
		return logv1.ReplicaState_REPLICA_STATE_FALLBACK
	}
	if r.mayListen {
		return logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	}
	return logv1.ReplicaState_REPLICA_STATE_STARTING
}

// planReplica inspects a replica that is to keep running, until it listens.
func (m *workload) planReplica(now int64, c Context) *Action {
	r := &m.replica
	r.check = m.healthCheck()

	if !m.isReplica() || !m.unit.isGuestRunning() {
		return nil
	}

	// A guest without an interface gets no connections, so it is not inspected.
	if len(m.interfaces()) == 0 {
		r.overdue = !m.unit.isBooting() && !m.unit.waitsUntil(now, m.readyAt+listenWait)
		return nil
	}
	if r.listens && r.check != nil {
		r.takesClients = r.takesClients || !r.hadListened || !m.unit.waitsUntil(now, r.listensAt+checkWait)
	}
	if r.listens || m.replicaState() == logv1.ReplicaState_REPLICA_STATE_SERVING {
		return nil
	}

	if !r.overdue && r.upAt != 0 {
		r.overdue = !m.unit.waitsUntil(now, r.upAt+m.timeToListen())
	}
	return m.planInspect(now, c)
}

// timeToListen returns how long a replica may take to listen after it has booted.
func (m *workload) timeToListen() int64 {
	switch {
	case m.replica.hadListened:
		return repeatedListenWait
	case len(servedPorts(m.spec())) > 0:
		return publishedListenWait
	}
	return listenWait
}

// servedPorts returns the ports of a replica's domains, or without any its published ports.
func servedPorts(spec *blixardv1.VMSpec) (list []*blixardv1.PortForward) {
	for _, domain := range bootspec.Domains(spec) {
		list = append(list, &blixardv1.PortForward{GuestPort: uint32(domain.Port)})
	}
	if len(list) > 0 {
		return list
	}

	for _, iface := range spec.NetworkInterfaces() {
		list = append(list, iface.Ports...)
	}
	return list
}

// planInspect asks the guest for its sockets, when that is due.
func (m *workload) planInspect(now int64, c Context) *Action {
	if m.unit.mayBeFrozen(now, c) {
		m.ignorePendingProbes(now)
		return nil
	}
	if m.unit.waitsUntil(now, m.replica.nextInspectAt) {
		return nil
	}

	action := m.newAction(c, Probe)
	action.Inspect = true
	m.replica.inspectID = action.ID
	m.replica.nextInspectAt = now + probeLost // the result sets an earlier time
	return action
}

// finishInspect records the sockets of the guest.
func (m *workload) finishInspect(now int64, d Done) {
	r := &m.replica
	r.inspectID = 0
	r.nextInspectAt = now + r.inspectDelay(now)

	// A guest with a program has an agent, which will respond later. For other guests, a failure shows that they have none.
	failed := d.Err != ""
	if failed && m.spec().GetBoot().GetProgram() != nil {
		return
	}

	// Without an agent the connections are unknown, so they get a fixed time.
	isConfirmed := r.confirmedAt != 0
	hasConnections := d.Sockets.Connections != 0
	mayHaveConnections := failed && now-r.confirmedAt < shortWithdrawal
	r.idle = isConfirmed && !hasConnections && !mayHaveConnections

	bootedWithoutAgent := failed && !m.unit.isBooting()
	r.mayListen = len(d.Sockets.Listening) > 0 || bootedWithoutAgent
	if m.unit.isBooting() {
		return
	}

	if r.upAt == 0 {
		r.upAt = now
	}
	if !r.listens && hasReadyPort(d.Sockets.Listening, servedPorts(m.spec())) {
		r.listens = true
		r.listensAt = now
	}
}

// inspectDelay returns the time until the next inspection.
func (r *replica) inspectDelay(now int64) int64 {
	isWithdrawing := r.begunAt != 0
	hasBootedLongAgo := r.upAt != 0 && now-r.upAt > publishedListenWait
	if hasBootedLongAgo && !isWithdrawing {
		return slowInspectInterval
	}
	return inspectInterval
}

// hasReadyPort reports whether a guest listens at a published port, or at any port if none is published.
func hasReadyPort(listening []uint16, published []*blixardv1.PortForward) bool {
	if len(published) == 0 {
		return len(listening) > 0
	}

	for _, forward := range published {
		isInRange := func(port uint16) bool {
			offset := uint32(port) - forward.GuestPort // a lower port wraps around to a huge offset
			return offset < max(forward.Count, 1)
		}
		if slices.ContainsFunc(listening, isInRange) {
			return true
		}
	}
	return false
}
