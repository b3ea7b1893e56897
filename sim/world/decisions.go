package world

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// InjectedPanic is the value with which the failpoint DecisionPanics panics.
const InjectedPanic = "the failpoint DecisionPanics"

// Decided has a leader's two forks after a decision, which may never be committed. They are valid only during the event.
type Decided struct {
	External
	Decision           *logv1.Decision
	Decided, Installed *cluster.State
}

// drawVariant returns how the next daemon of a machine decides. With Rates.DecisionPanics, each server runs a faulty build of its own.
func (m *Machine) drawVariant() *cluster.Variant {
	w := m.w
	var grantsPanicUntil int64
	variant := &cluster.Variant{
		AfterInstall: func(decision *logv1.Decision, decided, installed *cluster.State) {
			Emit(w, Decided{Decision: decision, Decided: decided, Installed: installed})
		},
		BeforeWrite: func(string) { m.maybePanic() }, // the earlier writes of the decision stay on its fork
		BeforeGrant: func() { m.maybePanicInGrant(&grantsPanicUntil) },
	}

	if w.Rates.DecisionPanics > 0 {
		variant.AvoidedHosts = []uint64{chance.Pick(m.Rand, w.Machines...).ID}
	}
	return variant
}

func (m *Machine) maybePanic() {
	w := m.w
	if w.Phase != Safety { // the founding of the cluster must succeed
		return
	}
	if _, panics := w.DrawFailpoint("DecisionPanics", m.Place(), w.Rates.DecisionPanics, 0, 0); panics {
		panic(InjectedPanic)
	}
}

// maybePanicInGrant is maybePanic for a Grant. With Rates.GrantPanics, all further Grants of the daemon panic for a
// while, and until is the end of that time.
func (m *Machine) maybePanicInGrant(until *int64) {
	w := m.w
	if w.Phase != Safety {
		return
	}
	if w.Now < *until {
		panic(InjectedPanic)
	}

	rate := w.Rates.DecisionPanics
	var longest time.Duration
	if w.Rates.GrantPanics > 0 {
		rate = w.Rates.GrantPanics
		longest = 40 * time.Second
	}
	if length, panics := w.DrawFailpoint("DecisionPanics", m.Place(), rate, longest/2, longest); panics {
		*until = w.Now + int64(length)
		panic(InjectedPanic)
	}
}

// stopFaultyBuild stops the daemon of a server whose decisions may have panicked, for the upgrade that follows the
// alert. The next leader then tries the work that was set aside.
func (m *Machine) stopFaultyBuild() {
	if m.w.Rates.DecisionPanics > 0 && m.Server && m.Daemon != nil {
		m.StopDaemon(true)
	}
}

// AssignmentOmitted reports that a host has received a delta without the changed assignment of a VM: see [World.OmitFromDeltas].
type AssignmentOmitted struct {
	External
	Host *Machine
	UID  string
}

// OmitFromDeltas makes the leader act like a faulty build whose deltas lack a VM, although their revisions cover
// its changes. Full lists stay correct, and so do the deltas for the leader's own host.
// The next full list with that VM ends the fault, and so does the uid "".
func (w *World) OmitFromDeltas(uid string) { w.omittedVM = uid }

// omitAssignment applies OmitFromDeltas to a Grant that arrives at a host. grant may be nil.
func (w *World) omitAssignment(host *Machine, grant *logv1.Grant) {
	if w.omittedVM == "" || grant == nil {
		return
	}

	i := slices.IndexFunc(grant.Assignments, func(a *logv1.Assignment) bool { return a.Uid == w.omittedVM })
	switch {
	case i < 0:
	case grant.From == 0:
		w.omittedVM = ""
	default:
		grant.Assignments = slices.Delete(grant.Assignments, i, i+1)
		w.TraceText(host, "the next delta lacks the assignment of "+w.omittedVM)
		Emit(w, AssignmentOmitted{Host: host, UID: w.omittedVM})
	}
}
