package vmm

import (
	"strings"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// status is what Observation reports to the cluster.
type status struct {
	phase       logv1.Phase
	reason      vocab.VMReason
	message     string
	remedy      *advice.Remedy // for the failure in message, or nil
	exitCode    int32
	lastFailure *logv1.Failure // the newest failed attempt; replaced, never modified

	lastKill          *logv1.Kill // see recordKill; replaced, never modified
	killedIncarnation uint64      // the incarnation index of that instance
}

func (u *Unit) setStatus(phase logv1.Phase, reason vocab.VMReason, message string) {
	u.status.message = sanitizeMessage(message)
	u.status.remedy = nil
	u.status.phase = phase
	u.status.reason = reason
}

// maxMessageLen limits a message in bytes, because messages are replicated.
const maxMessageLen = 4096

// sanitizeMessage truncates s and replaces invalid UTF-8, which protobuf rejects. The text may quote a guest or a
// program, so it also loses the bytes of markers, with which it could add a remedy.
func sanitizeMessage(s string) string {
	if len(s) > maxMessageLen {
		s = s[:maxMessageLen]
	}
	return advice.Unmarked(strings.ToValidUTF8(s, "?"))
}

// Observation returns the VM's status for the cluster. The caller sets Sequence.
func (u *Unit) Observation() *logv1.Observation {
	lease := u.effectiveLease()
	o := &logv1.Observation{
		Uid:                u.UID,
		Incarnation:        u.Want.GetIncarnation(),
		AssignmentRevision: u.Want.GetRevision(),
		Attempt:            u.attempt,

		Phase:       u.status.phase,
		Reason:      string(u.status.reason),
		Message:     u.status.remedy.After(u.status.message),
		ExitCode:    u.status.exitCode,
		Failures:    u.failures,
		LastFailure: u.status.lastFailure,
		Finished:    u.finished,
		NeverRun:    u.neverRun(),
		Removed:     u.Removed() || u.isAbandoned(),

		Lease:         lease.class,
		LeaseMs:       lease.ms,
		Health:        u.whole.health.state,
		HealthMessage: u.whole.health.message,
		Migration:     u.migrationReport(),
		Replica:       u.whole.replicaState(),
		Snapshots:     u.snapshotResults(),
		Restored:      u.restoredIndex,
	}
	if u.status.killedIncarnation == u.Want.GetIncarnation().GetIndex() { // the cluster forgets those of earlier ones
		o.LastKill = u.status.lastKill
	}
	if u.build.spec.kernel == u.Want.GetKernel() { // the cluster would blame the assigned kernel
		o.BuildMessage = u.build.failed.message
	}
	u.addGenerations(o)
	u.addGuest(o)
	u.addContainers(o)
	return o
}

// addGenerations adds the generations of the spec that was started, and of the spec that is built.
func (u *Unit) addGenerations(o *logv1.Observation) {
	// Report the observed spec, not the desired one. The cluster releases the previous spec's resources
	// in response, and an action is lost if the daemon crashes.
	if u.Seen.Liveness != Absent && u.Seen.Instance.Index == u.Want.GetIncarnation().GetIndex() {
		o.SpecGeneration = u.Seen.SpecGeneration
		o.Kernel = u.Seen.Kernel
		o.KernelBooted = u.Seen.Kernel != "" && !u.Seen.AwaitsAgent
	}

	switch {
	case u.isBuilt():
		o.BuiltGeneration = u.build.builtSpec.generation
		o.Runner = u.build.runner
	case o.SpecGeneration == u.Want.GetSpecGeneration():
		o.BuiltGeneration = o.SpecGeneration // a spec that has run was built
	}
}

// addGuest adds the memory and the boot report of the guest.
func (u *Unit) addGuest(o *logv1.Observation) {
	if u.Seen.Liveness == Alive {
		o.BootedMemoryMib = u.Seen.BootMiB
		o.MemoryMib = u.Seen.MemoryMiB
		o.SustainedMemoryMib = u.Seen.SustainedMiB
		o.MemoryMessage = u.balloon.message
		o.FromTemplate = u.Seen.FromTemplate
		o.Boot = u.Seen.Boot
		o.Suspensions = u.suspensionsReport()
		return
	}

	// The last boot report stays useful after the exit: a finished guest may never have booted, and the target of a
	// migration continues from this report.
	if u.finished || u.Seen.HandedOver != 0 {
		o.Boot = u.Seen.Boot
	}
}
