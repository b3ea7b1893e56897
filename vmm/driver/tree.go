package driver

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// A plain program is paused by sending SIGSTOP to it and its descendants. SIGKILL, and therefore
// lease expiry, also works on stopped processes.

// ProcessTree is the process tree that a shim has started, without the shim's own init process.
type ProcessTree struct {
	root       shim.Process
	rootIsInit bool
}

func ReadProcessTree(run string) (ProcessTree, error) {
	b, err := vmdir.ReadFile(filepath.Join(run, vmdir.StateFile), shim.MaxLine)
	if err != nil {
		return ProcessTree{}, err
	}
	var st shim.State
	if err := json.Unmarshal(b, &st); err != nil {
		return ProcessTree{}, err
	}
	start, err := ReadStartFile(run)
	if err != nil {
		return ProcessTree{}, err
	}
	if !vmdir.Alive(st.VM) {
		return ProcessTree{}, errors.New("the program has ended")
	}
	return ProcessTree{st.VM, start.PIDNamespace || start.Steps != nil}, nil
}

// ListPIDs returns the pids, parents first.
func (f ProcessTree) ListPIDs() []int {
	var list []int
	if !f.rootIsInit {
		list = append(list, f.root.PID)
	}
	queue := []int{f.root.PID}
	for len(queue) > 0 && len(list) < 1<<16 {
		pid := queue[0]
		queue = queue[1:]
		threads, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/children")
		for _, t := range threads {
			b, _ := os.ReadFile(t)
			for _, word := range bytes.Fields(b) {
				if child, err := strconv.Atoi(string(word)); err == nil {
					list, queue = append(list, child), append(queue, child)
				}
			}
		}
	}
	return list
}

// SignalAll signals every process, and repeats until it finds no new processes.
func (f ProcessTree) SignalAll(s unix.Signal) error {
	told := map[int]bool{}
	for range 20 {
		fresh := false
		for _, pid := range f.ListPIDs() {
			if told[pid] {
				continue
			}
			told[pid], fresh = true, true
			if err := unix.Kill(pid, s); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("signal %d to process %d: %w", s, pid, err)
			}
		}
		if !fresh {
			return nil
		}
	}
	return errors.New("the program creates processes faster than they can be stopped")
}

// IsStopped reports whether the tree has processes, and all are stopped or zombies.
func (f ProcessTree) IsStopped() bool {
	all := f.ListPIDs()
	for _, pid := range all {
		b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
		if err != nil {
			continue
		}
		words := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
		if len(words) == 0 || words[0][0] != 'T' && words[0][0] != 'Z' {
			return false
		}
	}
	return len(all) > 0
}

func ReadStartFile(dir string) (shim.Start, error) {
	b, err := vmdir.ReadFile(filepath.Join(dir, vmdir.StartFile), shim.MaxStart)
	if err != nil {
		return shim.Start{}, err
	}
	return shim.DecodeStart(b)
}
