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
	st, err := vmdir.ReadState(run)
	if err != nil {
		return ProcessTree{}, err
	}
	start, err := vmdir.ReadStart(run)
	if err != nil {
		return ProcessTree{}, err
	}
	if !vmdir.Alive(st.VM) {
		return ProcessTree{}, errors.New("the program has ended")
	}
	return ProcessTree{st.VM, start.PIDNamespace || start.Steps != nil}, nil
}

// PIDs returns the pids, parents first.
func (t ProcessTree) PIDs() []int {
	var list []int
	if !t.rootIsInit {
		list = append(list, t.root.PID)
	}
	queue := []int{t.root.PID}
	for len(queue) > 0 && len(list) < 1<<16 {
		pid := queue[0]
		queue = queue[1:]
		threads, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/children")
		for _, file := range threads {
			b, _ := os.ReadFile(file)
			for _, word := range bytes.Fields(b) {
				if child, err := strconv.Atoi(string(word)); err == nil {
					list = append(list, child)
					queue = append(queue, child)
				}
			}
		}
	}
	return list
}

// Signal signals every process, and repeats until it finds no new processes.
func (t ProcessTree) Signal(s unix.Signal) error {
	signalled := map[int]bool{}
	for range 20 {
		foundNew := false
		for _, pid := range t.PIDs() {
			if signalled[pid] {
				continue
			}
			signalled[pid] = true
			foundNew = true
			if err := unix.Kill(pid, s); err != nil && !errors.Is(err, unix.ESRCH) {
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
	all := t.PIDs()
	for _, pid := range all {
		b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
		if err != nil {
			continue
		}
		fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
		if len(fields) == 0 || fields[0][0] != 'T' && fields[0][0] != 'Z' {
			return false
		}
	}
	return len(all) > 0
}
