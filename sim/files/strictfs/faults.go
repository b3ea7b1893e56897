package strictfs

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"

	"github.com/blixard/blixard/sim/seed/chance"
)

// Faults describes what happens to a process. The zero value has no faults.
type Faults struct {
	// KillAt is the number of the change or sync before which the process is killed, from 1.
	KillAt int
	// KillAfterError is the probability that the process is killed before it can react to an error.
	KillAfterError float64
	// Full is the probability of ENOSPC for an operation that may need space. A write then stores only its first sectors.
	Full float64
	// SyncFails and ReadFails are the probabilities of EIO. CallFails is that for each call that names a path, describes a
	// file or tests a lock. Such a call then has no effect.
	SyncFails, ReadFails, CallFails float64
	// FailCallAt is the number of such a call that fails in any case, from 1.
	FailCallAt int

	// HasNoHoles makes PunchHole return EOPNOTSUPP, as Reflink does without HasReflinks.
	HasNoHoles, HasReflinks bool
}

// ErrKilled is the result of each change and sync of a killed process. Its code runs on to its end, without an effect.
var ErrKilled = errors.New("the process was killed")

func (p *Process) log(words ...string) {
	if p.trace != nil {
		p.trace(strings.Join(words, " "))
	}
}

func (p *Process) announce(path string) {
	if p.BeforeChange != nil && !p.IsKilled {
		p.BeforeChange(path)
	}
}

// step begins a change or a sync, unless the process is killed.
func (p *Process) step(operation, path string) error {
	if p.IsKilled {
		return ErrKilled
	}

	if operation != "sync" {
		p.announce(path)
	}
	p.Steps++
	if p.Steps == p.Faults.KillAt {
		p.IsKilled = true
		p.log("killed before:", operation, path)
		return ErrKilled
	}
	p.log(operation, path)
	return nil
}

// fails reports whether a fault strikes the present operation.
func (p *Process) fails(fault string, probability float64) bool {
	if p.IsKilled || probability == 0 || !chance.Occurs(p.disk.random, probability) {
		return false
	}
	p.Errors = append(p.Errors, fault)
	p.log(fault)

	if chance.Occurs(p.disk.random, p.Faults.KillAfterError) {
		p.IsKilled = true
		p.log("killed")
	}
	return true
}

// call returns EIO if Faults.CallFails or Faults.FailCallAt strikes.
func (p *Process) call(operation, path string) error {
	p.Calls++
	probability := p.Faults.CallFails
	if p.Calls == p.Faults.FailCallAt {
		probability = 1
	}

	if !p.fails("FileCallFails", probability) {
		return nil
	}
	p.log("failed:", operation, path)
	return &fs.PathError{Op: operation, Path: path, Err: syscall.EIO}
}

func (p *Process) isFull() bool {
	if p.disk.space().Free == 0 {
		return p.fails("FileFull", 1)
	}
	return p.fails("FileFull", p.Faults.Full)
}
