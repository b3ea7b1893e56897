package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// workload is the state of something that is probed and gets connections: a whole VM, or a container of a pod.
// The rules are the same for both, and are in health.go and service.go.
type workload struct {
	unit *Unit
	name string // of the container; empty for a whole VM
	subject

	readyAt int64 // when the live attempt became ready, or 0
	health  health
	replica replica
}

// subject has the facts in which a whole VM and a container differ.
type subject interface {
	// spec returns the assigned spec, or nil without an assignment.
	spec() *blixardv1.VMSpec
	// healthCheck returns the check that the live attempt was started with, or nil.
	healthCheck() *blixardv1.Health
	interfaces() []*logv1.InterfaceConfig
	// mayBeAlive reports whether the workload may have a process, provided that its VM has one.
	mayBeAlive() bool
	// wasAskedToStop reports whether the stop of the live attempt was requested.
	wasAskedToStop() bool
}

// resetAttempt clears the state that belongs to one live attempt.
func (m *workload) resetAttempt() {
	m.readyAt = 0
	m.health = health{}
	m.replica = m.replica.forNextInstance()
}

// planProbes returns the next Probe of a workload that is to keep running, or nil.
func (m *workload) planProbes(now int64, c Context) *Action {
	if action := m.planReplica(now, c); action != nil {
		return action
	}
	return m.planHealth(now, c)
}

// finishProbes records the result of an action, if that is one of the workload's pending Probes.
func (m *workload) finishProbes(now int64, d Done) {
	switch {
	case d.answers(m.replica.inspectID):
		m.finishInspect(now, d)
	case d.answers(m.health.probeID):
		m.finishProbe(now, d)
	}
}

// newAction returns an action for the workload that does not block later actions.
func (m *workload) newAction(c Context, verb Verb) *Action {
	action := m.unit.newAction(c, verb)
	action.Container = m.name
	return action
}

// workloads yields the whole VM, and then each container of its newest instance.
func (u *Unit) workloads(yield func(*workload) bool) {
	if !yield(&u.whole) {
		return
	}
	for _, container := range u.containers {
		if !yield(&container.workload) {
			return
		}
	}
}

// wholeVM is a VM as the subject of a workload.
type wholeVM struct{ *Unit }

func (u wholeVM) mayBeAlive() bool                     { return true }
func (u wholeVM) wasAskedToStop() bool                 { return u.stopDeadline != 0 }
func (u wholeVM) interfaces() []*logv1.InterfaceConfig { return u.Want.GetInterfaces() }
func (u wholeVM) spec() *blixardv1.VMSpec              { return u.Want.GetSpec() }

// healthCheck returns nil if the spec of the live instance is no longer in the assignment. Only a replica then keeps
// its check, until the daemon restarts.
func (u wholeVM) healthCheck() *blixardv1.Health {
	switch started := u.Seen.SpecGeneration; {
	case u.Seen.Pod != nil:
		return agentCheck
	case started == u.Want.GetSpecGeneration():
		return resolveProbe(u.Want.GetSpec().GetHealth(), u.interfaces())
	case started == u.Want.GetFallback().GetSpecGeneration():
		return resolveProbe(u.Want.GetFallback().GetSpec().GetHealth(), u.interfaces())
	case u.whole.isReplica():
		return u.whole.replica.check
	}
	return nil
}
