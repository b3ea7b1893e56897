package world

import (
	"errors"
	"time"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file gives the production code of package vmrecord its files and its locks.
//
// Possible faults:
//   - A write of the record fails (RecordFails).
//   - A new daemon can't read the record (RecordLost).
//   - The run directory of a guest is deleted (RunDirLost). Its daemon keeps the connections to the shim and the
//     hypervisor, and a later daemon can only kill the cgroup.
//
// A power cut removes the run directories, except those in which a shim has recorded an exit.

// dirRecord is the record of a VM, with the files from which a new daemon recovers it.
type dirRecord struct {
	// Record is in the memory of the newest daemon. Dir.Exit hides its Exit.
	vmrecord.Record
	stored *vmrecord.Record // instance.json, or nil

	isAlive  bool // the daemon has not recorded the end of its instance yet
	wasReady bool // the daemon has reported the guest of that instance as ready

	// chancesToRun counts the attempts that have not failed at a port, and the adoptions, after which a daemon is in doubt.
	chancesToRun int

	hasStartFile bool
	isRecordLost bool // since the newest attempt
	isRunDirLost bool
	isCutOff     bool // the daemon has started after that loss
}

var (
	errRecordFails = errors.New("write the record of the VM: input/output error")
	errStateLocked = errors.New("another process uses the disk")
)

// record returns the record of a directory, or nil for a nil receiver.
func (d *Dir) record() *vmrecord.Record {
	if d == nil {
		return nil
	}
	return &d.Record
}

// HasLostRecord reports whether the record of the newest attempt was lost.
func (d *Dir) HasLostRecord() bool { return d.isRecordLost }

// IsCutOff reports whether the daemon has started after the loss of the run directory, and so can't reach the hypervisor.
func (d *Dir) IsCutOff() bool { return d.isCutOff }

// HasFailedOnlyAtPorts reports whether one daemon has seen all attempts fail at a taken port, whatever the record shows.
func (d *Dir) HasFailedOnlyAtPorts() bool { return d.chancesToRun == 0 }

// storeOf returns the function that writes the record of a directory.
func (m *Machine) storeOf(dir *Dir) vmrecord.Store {
	return func(next vmrecord.Record) error {
		if _, fails := m.w.DrawFailpoint("RecordFails", m.Place(), m.w.Rates.RecordFails, 0, 0); fails {
			m.DamagedRecords[dir.UID] = true
			return errRecordFails
		}
		return dir.writeRecord(next)
	}
}

// writeRecord is a vmrecord.Store that never fails.
func (d *Dir) writeRecord(next vmrecord.Record) error {
	d.stored = &next
	return nil
}

// saveRecord writes the record of a directory for a caller that continues after a failure.
func (m *Machine) saveRecord(dir *Dir) {
	_ = m.storeOf(dir)(dir.Record) // the next daemon then finds the previous record
}

// traces returns the signs of a VM's processes that a daemon can see. The directory may be nil.
func (d *Dir) traces() vmrecord.Traces {
	if d == nil {
		return vmrecord.Traces{}
	}

	traces := vmrecord.Traces{InRunDir: d.HasProcess() && !d.isRunDirLost}
	if d.Guest != nil || d.zombie != nil {
		traces.StateLock = errStateLocked
	}
	return traces
}

// checkExit records the end of an instance that has no process any more, and reports whether the VM counts as alive.
// The directory may be nil.
func (m *Machine) checkExit(dir *Dir) (isAlive bool) {
	if dir == nil {
		return false
	}
	if dir.isAlive && !dir.traces().MayHaveProcess() {
		dir.isAlive = false
		dir.NoteEnd(m.readExit(dir), dir.wasReady)
		m.saveRecord(dir)
	}
	return dir.isAlive
}

// adoptRecord gives a new daemon the record of a VM. A request of an earlier daemon may still be on its way to the shim.
func (m *Machine) adoptRecord(dir *Dir) {
	if _, isLost := m.w.DrawFailpoint("RecordLost", m.Place(), m.w.Rates.RecordLost, 0, 0); isLost {
		dir.stored = nil
		dir.isRecordLost = true
		m.LostRecords[dir.UID]++
		m.DamagedRecords[dir.UID] = true
	}
	dir.isCutOff = dir.isRunDirLost
	dir.chancesToRun++

	found := vmrecord.Found{UID: dir.UID, BootID: m.BootID, Stored: dir.stored, Traces: dir.traces()}
	if dir.hasStartFile {
		found.Start = dir.start
	}
	if s := dir.Shim; s != nil && !dir.isCutOff {
		found.Shim = dir.state
		found.ShimResponds = !s.Paused && (s.HasStartedVM() || s.Logic.Phase == shim.Sweeping)
		if found.ShimResponds {
			found.Shim = new(s.Logic.State())
		}
	}

	adopted, fate := vmrecord.Adopt(found)
	dir.Record = adopted
	dir.isAlive = fate == vmrecord.Alive
	dir.wasReady = false
	if fate == vmrecord.JustEnded {
		dir.NoteEnd(m.readExit(dir), dir.wasReady)
	}
	if !dir.isAlive && dir.hasStartFile {
		m.saveRecord(dir)
		dir.hasStartFile = false
	}
}

// loseProcesses removes the processes and the run directory of a VM, which neither a reboot nor a clone has.
func (d *Dir) loseProcesses() {
	d.Shim = nil
	d.Guest = nil
	d.zombie = nil
	d.hasStartFile = d.hasStartFile && d.Exit != nil
}

// drawRunDirLoss may delete the run directory of a new guest later. Without a cgroup, only a person could end that guest.
func (g *Guest) drawRunDirLoss() {
	m := g.Machine
	if !m.CanFreeze() {
		return
	}
	after, isLost := m.w.DrawFailpoint("RunDirLost", m.Place(), m.w.Rates.RunDirLost, time.Second, 30*time.Second)
	if !isLost {
		return
	}

	m.RunLater(int64(after), func() {
		if g.isAlive() {
			m.w.TraceText(m, "the run directory of VM "+g.Instance.String()+" is deleted")
			m.DamagedRecords[g.Instance.UID] = true
			g.Dir.isRunDirLost = true
			g.Dir.hasStartFile = false
		}
	})
}
