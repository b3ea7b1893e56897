package driver

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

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
		children := childrenOf(queue[0])
		pids = append(pids, children...)
		queue = append(queue[1:], children...)
	}
	return pids
}

// childrenOf returns the children of all threads of a process. A process that has ended has none.
func childrenOf(pid int) []int {
	var children []int
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, file := range files {
		list, _ := os.ReadFile(file)
		for _, field := range bytes.Fields(list) {
			if child, err := strconv.Atoi(string(field)); err == nil {
				children = append(children, child)
			}
		}
	}
	return children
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
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			continue // the process has ended
		}
		if !showsStopped(stat) {
			return false
		}
	}
	return len(pids) > 0
}

// showsStopped reports whether the content of /proc/PID/stat has the state stopped or zombie.
func showsStopped(stat []byte) bool {
	// The state follows the name, which is in parentheses and may contain any character.
	endOfName := bytes.LastIndexByte(stat, ')')
	fields := bytes.Fields(stat[endOfName+1:])
	if len(fields) == 0 {
		return false
	}

	state := fields[0][0]
	return state == 'T' || state == 'Z'
}
