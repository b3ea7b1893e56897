package torture_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// witness reads from the kernel how much CPU time the guest of each hypervisor uses. Only the threads of vCPUs count,
// because the other threads of two hypervisors work at the same time during a live move.
type witness struct {
	run *tortureRun
	// The witness has a goroutine for each of its two tasks, because the read of a command line can block.
	stopSearching, stopSampling func()
	lastSearch                  time.Duration

	mu      sync.Mutex
	watched []*watchedHypervisor
}

type watchedHypervisor struct {
	torture.Instance
	process shim.Process
	// vcpus has the directories of the threads in /proc.
	vcpus []string
	// used is the CPU time of those threads at the last reading, which has begun at readAt.
	used, readAt time.Duration
	hasEnded     bool
}

const (
	searchInterval = 250 * time.Millisecond
	sampleInterval = 50 * time.Millisecond
)

// wrapQEMU returns a directory for PATH, with a QEMU that names its threads.
func wrapQEMU(t testing.TB) (dir string) {
	// The users of VMs can't enter the directories of a test.
	dir = orPanic(os.MkdirTemp("", "qemu-"))
	t.Cleanup(func() { orPanic(0, os.RemoveAll(dir)) })
	orPanic(0, os.Chmod(dir, 0o755))

	script := fmt.Sprintf("#!/bin/sh\nexec '%s' -name debug-threads=on \"$@\"\n", orPanic(exec.LookPath(hypervisorProgram)))
	orPanic(0, os.WriteFile(filepath.Join(dir, hypervisorProgram), []byte(script), 0o755))
	return dir
}

func startWitness(r *tortureRun) *witness {
	w := &witness{run: r}
	w.stopSearching = r.repeat(searchInterval, w.search)
	w.stopSampling = r.repeat(sampleInterval, w.sample)
	return w
}

// search finds new hypervisors. One that has been found is watched until its end, also without its shim.
func (w *witness) search() {
	began := w.run.now()
	found := listProcesses(func(_ int, args []string) bool { return filepath.Base(args[0]) == hypervisorProgram })
	for _, p := range found {
		if w.isWatching(p.Process) {
			continue
		}
		if instance, ok := w.identify(p); ok {
			w.mu.Lock()
			w.watched = append(w.watched, &watchedHypervisor{Instance: instance, process: p.Process, readAt: w.lastSearch})
			w.mu.Unlock()
		}
	}
	w.lastSearch = began
}

func (w *witness) isWatching(process shim.Process) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.watched {
		if h.process == process {
			return true
		}
	}
	return false
}

// identify finds the host and the VM of a hypervisor, by the directory of the shim among its ancestors.
func (w *witness) identify(hypervisor hostProcess) (torture.Instance, bool) {
	for pid := hypervisor.PID; pid > 1; pid, _ = vmdir.Parent(pid) { // the parent of an ended process is 0
		dir := hostProcess{args: commandLineOf(pid)}.argument("-dir")
		for _, m := range w.run.machines {
			if !strings.HasPrefix(dir, m.RunDir+"/") {
				continue
			}

			var start shim.Start
			content, _ := os.ReadFile(filepath.Join(dir, vmdir.StartFile)) // is missing after a power cut
			err := json.Unmarshal(content, &start)
			name := strings.TrimPrefix(hypervisor.argument("-name"), "guest=")
			return torture.Instance{UID: start.Instance.UID, Name: name, Host: m.Name, PID: hypervisor.PID}, err == nil
		}
	}
	return torture.Instance{}, false
}

func (w *witness) sample() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.watched {
		if h.hasEnded {
			continue
		}

		began := w.run.now()
		used := h.readCPUTime()

		// The last thread of a process frees its memory, and that time is not the guest's.
		h.hasEnded = vmdir.IsExiting(h.process)
		if h.hasEnded || used < h.used || len(h.vcpus) == 0 {
			continue
		}

		if used > h.used {
			h.Samples = append(h.Samples, torture.Sample{Span: torture.Span{From: h.readAt, To: w.run.now()}, Used: used - h.used})
		}
		h.used = used
		h.readAt = began
	}
}

// readCPUTime returns the sum for all vCPUs. A thread that has ended counts as 0.
func (h *watchedHypervisor) readCPUTime() (sum time.Duration) {
	// QEMU creates all vCPUs before the guest starts.
	if h.used < time.Second {
		h.vcpus = vcpuThreads(h.PID)
	}

	for _, dir := range h.vcpus {
		var used time.Duration
		content, _ := os.ReadFile(dir + "/schedstat")
		_, _ = fmt.Sscan(string(content), &used)
		sum += used
	}
	return sum
}

func vcpuThreads(pid int) (dirs []string) {
	for _, dir := range orPanic(filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))) {
		name, _ := os.ReadFile(dir + "/comm")
		if strings.HasSuffix(string(name), "/TCG\n") || strings.HasSuffix(string(name), "/KVM\n") {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// checkOneInstance returns an error unless a VM has exactly one hypervisor, whose guest has executed.
func (w *witness) checkOneInstance(uid string) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	var hosts []string
	for _, h := range w.watched {
		if h.UID != uid || h.hasEnded {
			continue
		}
		if _, ok := h.Executed(); !ok {
			return fmt.Errorf("its guest on %s has used no CPU time", h.Host)
		}
		hosts = append(hosts, h.Host)
	}
	if len(hosts) != 1 {
		return fmt.Errorf("it has hypervisors on %v", hosts)
	}
	return nil
}

// finish stops the witness, and returns all instances.
func (w *witness) finish() (instances []torture.Instance) {
	w.stopSearching()
	w.stopSampling()
	for _, h := range w.watched {
		instances = append(instances, h.Instance)
	}
	return instances
}
