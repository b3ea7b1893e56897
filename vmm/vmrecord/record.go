package vmrecord

import (
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Record has the facts about an instance that its locks and its shim do not provide. It is a part of instance.json.
type Record struct {
	// Instance has attempt 0 if the VM has files here, but was never started.
	Instance      shim.Instance `json:"instance"`
	RunGeneration uint32        `json:"runGeneration"`
	// SpecGeneration identifies the spec that the instance was started with, or has last begun to switch to.
	SpecGeneration uint32 `json:"specGeneration,omitempty"`
	// Restarts is vmm.Action.Restarts.
	Restarts uint32 `json:"restarts,omitempty"`
	// StopGraceMs is the grace period of the spec, for a shutdown without the cluster.
	StopGraceMs uint32 `json:"stopGraceMs,omitempty"`
	// Kernel is as in vmm.Report.
	Kernel string `json:"kernel,omitempty"`

	Lease Lease `json:"lease"`
	// Next is the target of an unconfirmed Rebind. The instance has either Lease or Next, and only its
	// shim can tell which.
	Next *Lease `json:"next,omitempty"`
	// PendingMs is the longest lease of all unconfirmed Rebinds.
	PendingMs uint32 `json:"pendingMs,omitempty"`

	// Incoming marks a migration target, whose guest must not run here yet.
	Incoming bool `json:"incoming,omitempty"`
	// SourceNode is the source node of an Incoming instance.
	SourceNode uint64 `json:"from,omitempty"`
	// Offered is the migration by which the guest may have left, and HandedOver the migration by which it has left.
	Offered    uint64 `json:"offered,omitempty"`
	HandedOver uint64 `json:"handedOver,omitempty"`
	// PausedMs is for how long the guest had been paused at the offer.
	PausedMs uint32 `json:"pausedMs,omitempty"`

	// Restoring is the RestoreFrom.Index of a restore whose guest has not run yet.
	Restoring uint64 `json:"restoring,omitempty"`
	// Restored is the index of the newest restore whose guest may have run.
	Restored uint64 `json:"restored,omitempty"`

	// Shutdown is set if a shutdown of the host ends the instance.
	Shutdown bool `json:"shutdown,omitempty"`
	// Stopped is set if the instance is ended because its VM is not to run.
	Stopped bool `json:"stopped,omitempty"`
	// KilledAfterMs is the grace period after which the host has killed the instance, or 0.
	KilledAfterMs uint32 `json:"killedAfterMs,omitempty"`
	// Exit is how the instance ended, once that is known.
	Exit *vmm.Exit `json:"exit,omitempty"`
	// Boot is the host's boot id at the start, and is cleared when the exit is recorded.
	Boot string `json:"boot,omitempty"`
	// NeverRan is set if no earlier attempt has run on this host. Once Exit is set, NeverRan covers this
	// attempt too: both are written together, by a daemon that has watched the whole attempt.
	NeverRan bool `json:"neverRan,omitempty"`

	// isRebuilt is set if the record was lost, and has only what the run directory has shown.
	isRebuilt bool
}

// A Store replaces the stored record of a VM. The result is nil only if the new record survives a power cut.
type Store func(Record) error

// commit replaces r with next, once that is durable.
func (r *Record) commit(next Record, store Store) error {
	if err := store(next); err != nil {
		return err
	}
	*r = next
	return nil
}

// Guest is the state of a live instance's guest, as its hypervisor has last reported it.
type Guest struct {
	Ready, Paused, DiskFull bool
	// Incoming is the progress of a migration to this host, or 0 if that is not known.
	Incoming vmm.Incoming
}

// ReportAlive returns the record's part of the report of an instance that may have a process.
func (r *Record) ReportAlive(guest Guest) vmm.Report {
	report := r.report(vmm.Alive)
	report.Ready = guest.Ready && !r.BelongsElsewhere()
	report.Paused = report.Ready && guest.Paused
	report.DiskFull = report.Paused && guest.DiskFull
	if r.Incoming {
		report.Incoming = max(guest.Incoming, vmm.Opening)
	}

	r.describeLease(&report)
	return report
}

// ReportDown returns the record's part of the report of an instance that has no process.
func (r *Record) ReportDown() vmm.Report {
	report := r.report(vmm.Down)
	report.Exit = r.Exit
	report.NeverRun = r.HasNeverRun()
	return report
}

func (r *Record) report(liveness vmm.Liveness) vmm.Report {
	return vmm.Report{
		Instance:       r.Instance,
		Liveness:       liveness,
		RunGeneration:  r.RunGeneration,
		SpecGeneration: r.SpecGeneration,
		Restarts:       r.Restarts,
		StopGraceMs:    r.StopGraceMs,
		Kernel:         r.Kernel,
		Arriving:       r.Incoming,
		HandedOver:     r.HandedOver,
		PausedMs:       r.PausedMs,
		Restored:       r.Restored,
		Shutdown:       r.Shutdown,
		Stopped:        r.Stopped,
		KilledAfterMs:  r.KilledAfterMs,
	}
}
