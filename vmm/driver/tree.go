package driver

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// ProcessTree is the process tree that a shim has started, without the shim's own init process.
type ProcessTree struct {
	root       shim.Process
	rootIsInit bool
}

// ReadProcessTree returns the processes of the instance in a run directory, or an error if it has ended.
func ReadProcessTree(run string) (ProcessTree, error) {
	state, err := vmdir.ReadState(run)
	if err != nil {
		return ProcessTree{}, fmt.Errorf("find the processes of the VM: %w", err)
	}
	start, err := vmdir.ReadStart(run)
	if err != nil {
		return ProcessTree{}, fmt.Errorf("find the processes of the VM: %w", err)
	}
	if !vmdir.Alive(state.VM) {
		return ProcessTree{}, errors.New("the program has ended")
	}

	hasInit := start.PIDNamespace || start.Steps != nil
	return ProcessTree{root: state.VM, rootIsInit: hasInit}, nil
}

// Limits for a program that keeps creating processes.
const (
	maxTreeSize     = 1 << 16
	maxSignalRounds = 20
)

// PIDs returns the pids, parents first.
func (t ProcessTree) PIDs() []int {
	var pids []int
	if !t.rootIsInit {
		pids = append(pids, t.root.PID)
	}

	queue := []int{t.root.PID}
	for len(queue) > 0 && len(pids) < maxTreeSize {
		children := procfile.Children(queue[0])
		pids = append(pids, children...)
		queue = append(queue[1:], children...)
	}
	return pids
}

// Signal signals every process, and repeats until it finds no new processes.
func (t ProcessTree) Signal(s unix.Signal) error {
	signalled := map[int]bool{}
	for range maxSignalRounds {
		foundNew := false
		for _, pid := range t.PIDs() {
			if signalled[pid] {
				continue
			}

			signalled[pid] = true
			foundNew = true
			if err := unix.Kill(pid, s); err != nil && !errors.Is(err, unix.ESRCH) { // the process may have exited
				return fmt.Errorf("signal %d to process %d: %w", s, pid, err)
			}
		}

		if !foundNew {
			return nil
		}
	}
	return errors.New("the program creates processes faster than they can be stopped")
}

// IsStopped reports whether the tree has processes, and all are stopped or zombies.
func (t ProcessTree) IsStopped() bool {
	pids := t.PIDs()
	for _, pid := range pids {
		stat, err := procfile.ReadStat(pid)
		if err != nil {
			continue // the process has ended
		}
		if !stat.IsStopped() {
			return false
		}
	}
	return len(pids) > 0
}
