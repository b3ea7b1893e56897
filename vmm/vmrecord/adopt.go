package vmrecord

import (
	"slices"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Found is what a daemon finds of a VM when it starts.
type Found struct {
	UID string
	// BootID is the host's present boot id.
	BootID string
	// Stored and Start are the record and the start file. Each is nil if it is missing or damaged.
	Stored *Record
	Start  *shim.Start
	Traces Traces
	// Shim is the state of a shim that may be alive, or nil. Unless ShimResponds is set, it comes from shim.json.
	Shim         *shim.State
	ShimResponds bool
}

// A Fate is what has become of an instance since its daemon has ended.
type Fate int

// The fates of an instance. For Down and JustEnded, the caller stores the record and then removes the start file, if there
// is one. If a late shim has the lock by then, the caller calls NoteAlive.
const (
	Alive     Fate = iota // the instance may have a process
	Down                  // the record has all that is known about its end
	JustEnded             // the caller reads the exit from the run directory, and calls NoteEnd
)

// IncomingFlag is in the command of a QEMU that waits for the memory of its guest.
const IncomingFlag = "-incoming"

const killedCode = 128 + 9

// Adopt returns the record with which a new daemon continues.
func Adopt(found Found) (Record, Fate) {
	r := found.record()

	// The record is written before the start file. If they differ, the recorded attempt never started,
	// and the run directory belongs to the previous attempt.
	wasSpawned := found.Start != nil && (found.Start.Instance == r.Instance || r.Instance.Attempt == 0)
	if wasSpawned {
		r.Instance = found.Start.Instance
	}

	if found.Traces.MayHaveProcess() {
		r.NoteAlive(found.BootID)
		if found.Shim != nil {
			r.Instance = found.Shim.Instance
		}
		if found.ShimResponds { // shim.json may predate a Rebind
			r.followShim(*found.Shim)
		}
		return r, Alive
	}
	if r.Exit != nil {
		return r, Down
	}

	r.NeverRan = false // the guest may have run under the earlier daemon, or without one
	if wasSpawned {
		return r, JustEnded
	}

	// A restart of the host removes the run directory, so only the boot id shows it.
	wasHostRestarted := r.Boot != "" && r.Boot != found.BootID
	if wasHostRestarted && r.HandedOver == 0 {
		r.Exit = &vmm.Exit{
			Code:    killedCode,
			Reason:  vocab.HostRestarted,
			Message: "the host was restarted, or lost power, while the VM ran",
		}
	}
	return r, Down
}

// record returns the stored record, or the substitute for a lost one.
func (f Found) record() Record {
	if f.Stored != nil {
		// An earlier daemon may have stored its substitute, which has no more rights than before. Each start has a
		// run generation, and each unstarted VM has an incarnation.
		r := *f.Stored
		isUnstarted := r.Instance.Attempt == 0 && r.Instance.Index != 0
		r.isRebuilt = r.RunGeneration == 0 && !isUnstarted
		return r
	}

	// Without a record, the guest's right to run is unknown. So a QEMU that has waited for memory counts as a migration
	// target, unless it has inherited the files of a template, and a stopped guest is not resumed.
	isTarget := f.Start != nil && slices.Contains(f.Start.Argv, IncomingFlag) && len(f.Start.Inherit) == 0
	return Record{Instance: shim.Instance{UID: f.UID}, Incoming: isTarget, isRebuilt: true}
}

// NoteAlive records that an instance which this daemon has not started may have a process.
func (r *Record) NoteAlive(bootID string) {
	r.Exit = nil
	r.Boot = bootID
	r.NeverRan = false
}
