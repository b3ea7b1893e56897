package vmm

import (
	"cmp"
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
	overdue       bool  // the guest has had its time to listen
	bootingSince  int64 // since when the guest reports that it boots, or 0
	withdrawal
}

type withdrawal struct {
	begunAt     int64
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
	// shortWithdrawal is the time for open connections during a shutdown of the host, and in a guest without an agent.
	shortWithdrawal = 5 * second
)

func (u *Unit) isReplica() bool { return u.Want.GetSpec().GetService() != "" }

// replicaState returns Observation.replica.
func (u *Unit) replicaState() logv1.ReplicaState {
	r := &u.replica
	unchecked := u.healthCheck() == nil
	switch {
	case !u.isReplica() || !u.isCurrent() || u.Seen.Liveness != Alive && !u.isHandedOver():
		return logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
	case u.health.state == logv1.HealthState_HEALTH_STATE_UNHEALTHY || u.Seen.Boot.GetState() == logv1.BootState_BOOT_STATE_FAILED:
		return logv1.ReplicaState_REPLICA_STATE_DOWN
	case r.begunAt != 0 || u.stopDeadline != 0 || u.Want.Paused || u.Seen.DiskFull:
		return logv1.ReplicaState_REPLICA_STATE_WITHDRAWN
	case u.health.state == logv1.HealthState_HEALTH_STATE_HEALTHY || unchecked && (r.listens || r.overdue && r.mayListen):
		return logv1.ReplicaState_REPLICA_STATE_SERVING
	case unchecked && r.overdue:
		return logv1.ReplicaState_REPLICA_STATE_PORTLESS
	case r.mayListen:
		return logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	}
	return logv1.ReplicaState_REPLICA_STATE_STARTING
}

// planReplica inspects a replica that is to keep running, until it listens.
func (u *Unit) planReplica(now int64, c Context) *Action {
	r := &u.replica
	r.check = u.healthCheck()
	if !u.isReplica() || !u.Seen.Ready || u.Seen.Paused {
		return nil
	}
	wait := int64(listenWait)
	switch {
	case len(u.Want.Interfaces) == 0:
		r.overdue = !u.isBooting() && !u.waitsUntil(now, u.readyAt+wait)
		return nil
	case r.hadListened:
		wait = repeatedListenWait
	case len(publishedPorts(u.Want.GetSpec())) > 0:
		wait = publishedListenWait
	}
	if r.listens || u.replicaState() == logv1.ReplicaState_REPLICA_STATE_SERVING {
		return nil
	}
	r.overdue = r.overdue || r.upAt != 0 && !u.waitsUntil(now, r.upAt+wait)
	return u.planInspect(now, c)
}

func (u *Unit) isBooting() bool { return u.Seen.Boot.GetState() == logv1.BootState_BOOT_STATE_BOOTING }

func (u *Unit) isBootOverdue(now int64) bool {
	r := &u.replica
	r.bootingSince = cmp.Or(r.bootingSince, now)
	if !u.isBooting() {
		r.bootingSince = 0
	}
	return u.isBooting() && !u.waitsUntil(now, r.bootingSince+bootOverdueAfter)
}

func publishedPorts(spec *blixardv1.VMSpec) (list []*blixardv1.PortForward) {
	for _, i := range spec.NetworkInterfaces() {
		list = append(list, i.Ports...)
	}
	return list
}

func (u *Unit) planInspect(now int64, c Context) *Action {
	if u.waitsUntil(now, u.replica.nextInspectAt) {
		return nil
	}
	a := u.newAction(c, Probe)
	a.Inspect = true
	u.replica.inspectID = a.ID
	u.replica.nextInspectAt = now + probeLost
	return a
}

func (u *Unit) finishInspect(now int64, d Done) {
	r := &u.replica
	r.inspectID = 0
	r.nextInspectAt = now + inspectInterval
	if r.begunAt == 0 && r.upAt != 0 && now-r.upAt > publishedListenWait {
		r.nextInspectAt = now + slowInspectInterval
	}
	failed := d.Err != ""
	if failed && u.Want.GetSpec().GetBoot().GetProgram() != nil { // this guest has an agent, which will respond later
		return
	}
	r.idle = r.confirmedAt != 0 && d.Sockets.Connections == 0 && (!failed || now-r.confirmedAt >= shortWithdrawal)
	r.mayListen = len(d.Sockets.Listening) > 0 || failed && !u.isBooting()
	if u.isBooting() {
		return
	}
	published := publishedPorts(u.Want.GetSpec())
	r.upAt = cmp.Or(r.upAt, now)
	r.listens = r.listens || slices.ContainsFunc(d.Sockets.Listening, func(port uint16) bool {
		return len(published) == 0 || slices.ContainsFunc(published, func(p *blixardv1.PortForward) bool { return uint32(port)-p.GuestPort < max(p.Count, 1) })
	})
}

// planWithdrawal reports whether the stop of a replica must wait, and returns an action for that time, or nil.
func (u *Unit) planWithdrawal(now int64, c Context) (_ *Action, waits bool) {
	r := &u.replica
	wasResumed := u.pause.retryAt != 0 && !u.pause.ordered // a Resume is answered before its report
	mayResume := wasResumed || u.isMigratingOut() || r.snapshotResumes && (!u.Seen.DiskFull || u.pendingVerb == Snapshot)
	if !u.isReplica() || len(u.Want.Spec.NetworkInterfaces()) == 0 || u.stopDeadline != 0 || u.health.mustRestart || u.Seen.Paused && !mayResume {
		return nil, false
	}
	limit := int64(u.Want.Spec.StopGraceMs()) * milli
	if order := u.stopOrder(); order != nil {
		limit = int64(order.GetStopGraceMs()) * milli
	}
	if c.ShutdownAt != 0 {
		limit = min(limit, shortWithdrawal)
	}
	r.begunAt = cmp.Or(r.begunAt, now)
	switch {
	case r.idle || !u.waitsUntil(now, r.begunAt+limit):
		return nil, false
	case u.isMigratingOut() && u.Want.Migration == nil && !u.isBusy():
		return u.planSend(now, c), true
	case r.confirmedAt == 0:
		return nil, true
	}
	return u.planInspect(now, c), true
}

// AwaitsWithdrawal reports whether the VM's stop waits for ConfirmWithdrawal.
func (u *Unit) AwaitsWithdrawal() bool {
	return u.replica.begunAt != 0 && u.replica.confirmedAt == 0 && u.stopDeadline == 0
}

// ConfirmWithdrawal records that no host leads new connections to the VM. The leader was asked at askedAt.
func (u *Unit) ConfirmWithdrawal(now, askedAt int64) {
	if r := &u.replica; u.AwaitsWithdrawal() && askedAt >= r.begunAt {
		// a handshake may still be on its way
		r.confirmedAt = now
		r.inspectID = 0
		r.nextInspectAt = now + inspectInterval
	}
}
