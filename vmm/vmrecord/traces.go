package vmrecord

import (
	"errors"
	"fmt"

	"github.com/blixard/blixard/vmm/shim"
)

// Traces are the signs of a VM's processes at one moment.
type Traces struct {
	// InRunDir is set unless the lock, the processes and the cgroup in the run directory are all gone.
	InRunDir bool
	// StateLock is why the lock of the state directory is not free, or nil. Each hypervisor inherits that lock.
	StateLock error
}

var errRunning = errors.New("the VM is running")

// CheckNoProcess returns an error unless no process of the VM can exist.
//
// A missing run directory proves nothing. Suppose that a cleanup deletes it while db runs on n2, and a user then moves db
// offline. If n2 took db for ended, it would hand the disks over, and db would run on two hosts.
func (t Traces) CheckNoProcess() error {
	if t.InRunDir {
		return errRunning
	}
	return t.StateLock
}

// MayHaveProcess reports whether CheckNoProcess fails.
func (t Traces) MayHaveProcess() bool { return t.CheckNoProcess() != nil }

// BelongsTo reports whether the VM's files are those of an instance's incarnation.
func (r *Record) BelongsTo(instance shim.Instance) bool {
	own := r.Instance
	return own.UID == instance.UID && own.Generation == instance.Generation && own.Index == instance.Index
}

// CheckUnused returns an error unless an instance may start in the VM's files, or hand its disks over. The receiver is
// nil if the VM has no files.
func (r *Record) CheckUnused(instance shim.Instance, traces Traces) error {
	if err := traces.CheckNoProcess(); err != nil {
		return err
	}
	if r != nil && !r.BelongsTo(instance) {
		return fmt.Errorf("the files of %v must be removed first", r.Instance)
	}
	return nil
}

// CheckRemovable returns an error unless an instance may remove the VM's files. The receiver is nil if the VM has none.
func (r *Record) CheckRemovable(instance shim.Instance, traces Traces) error {
	if err := traces.CheckNoProcess(); err != nil {
		return err
	}

	// After the loss of the record and the start file, the index is unknown, and any incarnation may remove the files.
	hasKnownOwner := r != nil && r.Instance.Index != 0
	if hasKnownOwner && !r.BelongsTo(instance) {
		return fmt.Errorf("this host has %v", r.Instance)
	}
	return nil
}
