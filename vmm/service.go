package vmm

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A replica of a service gets connections once it is ready, and is withdrawn before each orderly stop:
//
//	this host                         leader                          all hosts
//	reports WITHDRAWN            ──►  changes the VM's row       ──►  lead no new connection to the VM
//	waits for open connections   ◄──  confirms, in a Grant       ◄──  report the revision of their routers
//	orders Stop
//
// The grace period limits the whole withdrawal, so a stop needs no quorum.

// Sockets is the result of a Probe with Inspect. A guest can report anything.
type Sockets struct {
	// Listening has the TCP and UDP ports at which other machines can reach a program.
	Listening []uint16
	// Connections is the number of open TCP connections to these ports.
	Connections int
}

// replica is the state of the live instance as a replica.
type replica struct {
	check       *blixardv1.Health // of the spec that the instance was started with
	hadListened bool              // an earlier instance has listened
	// snapshotResumes is set from the order of a Snapshot that ends with a running guest, until that of a Pause.
	snapshotResumes bool

	inspectID     uint64 // ID of the pending Probe, or 0
	nextInspectAt int64
	upAt          int64 // when the guest was first found to have booted
	mayListen     bool  // the guest listens at some port, or has no agent that could tell
	listens       bool  // the guest listens at a port that makes it ready
	listensAt     int64 // since when
	takesClients  bool  // clients no longer wait for the first result of the health check
	overdue       bool  // the guest has had its time to listen
	bootingSince  int64 // since when the guest reports that it boots, or 0
	withdrawal
}

// forNextInstance returns the state with which the next instance begins. That instance gets more time to listen if
// an earlier one has listened, unless a later one has let that time pass.
func (r replica) forNextInstance() replica {
	mayListenAgain := r.hadListened && !r.overdue
	return replica{hadListened: r.listens || mayListenAgain}
}

// withdrawal is the progress of a replica that is to stop.
type withdrawal struct {
	begunAt     int64 // when the withdrawal began, or 0
	confirmedAt int64 // when no host led connections to the VM any more
	idle        bool  // the guest had no connections after that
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

func (u *Unit) isReplica() bool { return u.Want.GetSpec().GetService() != "" }

// replicaState returns Observation.replica.
func (u *Unit) replicaState() logv1.ReplicaState {
	if !u.isReplica() || !u.isCurrent() {
		return logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
	}
	if u.Seen.Liveness != Alive && !u.isHandedOver() {
		return logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
	}

	r := &u.replica
	isUnhealthy := u.health.state == logv1.HealthState_HEALTH_STATE_UNHEALTHY
	hasBootFailed := u.Seen.Boot.GetState() == logv1.BootState_BOOT_STATE_FAILED
	isStopping := r.begunAt != 0 || u.stopDeadline != 0
	isPausing := u.Want.Paused || u.Seen.DiskFull
	switch {
	case hasBootFailed:
		return logv1.ReplicaState_REPLICA_STATE_DOWN
	case isStopping || isPausing:
		return logv1.ReplicaState_REPLICA_STATE_WITHDRAWN
	case isUnhealthy:
		return logv1.ReplicaState_REPLICA_STATE_FALLBACK
	case u.health.state == logv1.HealthState_HEALTH_STATE_HEALTHY:
		return logv1.ReplicaState_REPLICA_STATE_SERVING
	}

	// Without a health check, the guest's ports decide.
	if u.healthCheck() == nil {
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
func (u *Unit) planReplica(now int64, c Context) *Action {
	r := &u.replica
	r.check = u.healthCheck()

	isRunning := u.Seen.Ready && !u.Seen.Paused
	if !u.isReplica() || !isRunning {
		return nil
	}

	// A guest without an interface gets no connections, so it is not inspected.
	if len(u.Want.Interfaces) == 0 {
		r.overdue = !u.isBooting() && !u.waitsUntil(now, u.readyAt+listenWait)
		return nil
	}
	if r.listens && r.check != nil {
		r.takesClients = !r.hadListened || !u.waitsUntil(now, r.listensAt+checkWait)
	}
	if r.listens || u.replicaState() == logv1.ReplicaState_REPLICA_STATE_SERVING {
		return nil
	}

	if !r.overdue && r.upAt != 0 {
		r.overdue = !u.waitsUntil(now, r.upAt+u.timeToListen())
	}
	return u.planInspect(now, c)
}

// timeToListen returns how long a replica may take to listen after it has booted.
func (u *Unit) timeToListen() int64 {
	switch {
	case u.replica.hadListened:
		return repeatedListenWait
	case len(publishedPorts(u.Want.GetSpec())) > 0:
		return publishedListenWait
	}
	return listenWait
}

func publishedPorts(spec *blixardv1.VMSpec) (list []*blixardv1.PortForward) {
	for _, iface := range spec.NetworkInterfaces() {
		list = append(list, iface.Ports...)
	}
	return list
}

// planInspect asks the guest for its sockets, when that is due.
func (u *Unit) planInspect(now int64, c Context) *Action {
	if u.mayBeFrozen(now, c) {
		u.ignorePendingProbes(now)
		return nil
	}
	if u.waitsUntil(now, u.replica.nextInspectAt) {
		return nil
	}

	action := u.newAction(c, Probe)
	action.Inspect = true
	u.replica.inspectID = action.ID
	u.replica.nextInspectAt = now + probeLost // the result sets an earlier time
	return action
}

// finishInspect records the sockets of the guest.
func (u *Unit) finishInspect(now int64, d Done) {
	r := &u.replica
	r.inspectID = 0
	r.nextInspectAt = now + r.inspectDelay(now)

	// A guest with a program has an agent, which will respond later. For other guests, a failure shows that they have none.
	failed := d.Err != ""
	if failed && u.Want.GetSpec().GetBoot().GetProgram() != nil {
		return
	}

	// Without an agent the connections are unknown, so they get a fixed time.
	isConfirmed := r.confirmedAt != 0
	hasConnections := d.Sockets.Connections != 0
	mayHaveConnections := failed && now-r.confirmedAt < shortWithdrawal
	r.idle = isConfirmed && !hasConnections && !mayHaveConnections

	bootedWithoutAgent := failed && !u.isBooting()
	r.mayListen = len(d.Sockets.Listening) > 0 || bootedWithoutAgent
	if u.isBooting() {
		return
	}

	if r.upAt == 0 {
		r.upAt = now
	}
	if !r.listens && hasReadyPort(d.Sockets.Listening, publishedPorts(u.Want.GetSpec())) {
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

// planWithdrawal reports whether the stop of a replica must wait, and returns an action for that time, or nil.
func (u *Unit) planWithdrawal(now int64, c Context) (_ *Action, waits bool) {
	if !u.needsWithdrawal() {
		return nil, false
	}

	r := &u.replica
	if r.begunAt == 0 {
		r.begunAt = now
	}
	if r.idle || !u.waitsUntil(now, r.begunAt+u.withdrawalLimit(c)) {
		return nil, false
	}

	// For a migration that the cluster has ended, planSend orders Unsend.
	hasStaleSend := u.isMigratingOut() && u.Want.Migration == nil
	if hasStaleSend && !u.isBusy() {
		return u.planSend(now, c), true
	}

	// The number of connections means nothing while other hosts may add to it, and a frozen guest can't tell it.
	if r.confirmedAt == 0 || u.isSuspended() {
		return nil, true
	}
	return u.planInspect(now, c), true
}

// needsWithdrawal reports whether the instance is a replica that may finish connections before its stop.
func (u *Unit) needsWithdrawal() bool {
	if !u.isReplica() || len(u.Want.Spec.NetworkInterfaces()) == 0 {
		return false
	}
	if u.stopDeadline != 0 || u.health.mustRestart {
		return false
	}
	return !u.Seen.Paused || u.mayResume()
}

// mayResume reports whether a guest that is reported as paused may continue without another action.
func (u *Unit) mayResume() bool {
	wasResumed := u.pause.retryAt != 0 && !u.pause.ordered // a Resume is answered before its report
	if wasResumed || u.isMigratingOut() {
		return true
	}

	isStuckOnDisk := u.Seen.DiskFull && u.pendingVerb != Snapshot
	return u.replica.snapshotResumes && !isStuckOnDisk
}

// withdrawalLimit returns how long the whole withdrawal may take.
func (u *Unit) withdrawalLimit(c Context) int64 {
	limit := int64(u.Want.Spec.StopGraceMs()) * milli
	if order := u.stopOrder(); order != nil {
		limit = int64(order.GetStopGraceMs()) * milli
	}
	if c.ShutdownAt != 0 {
		limit = min(limit, shortWithdrawal)
	}
	return limit
}

// AwaitsWithdrawal reports whether the VM's stop waits for ConfirmWithdrawal.
func (u *Unit) AwaitsWithdrawal() bool {
	return u.replica.begunAt != 0 && u.replica.confirmedAt == 0 && u.stopDeadline == 0
}

// ConfirmWithdrawal records that no host leads new connections to the VM. The leader was asked at askedAt.
func (u *Unit) ConfirmWithdrawal(now, askedAt int64) {
	// An answer to an earlier question confirms an earlier withdrawal.
	if !u.AwaitsWithdrawal() || askedAt < u.replica.begunAt {
		return
	}

	// A handshake may still be on its way, so only a later inspection counts.
	u.replica.confirmedAt = now
	u.replica.inspectID = 0
	u.replica.nextInspectAt = now + inspectInterval
}
