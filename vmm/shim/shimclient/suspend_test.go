package shimclient

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

const (
	// testLease gives a shim the longest margin, 2 s, because the tests run on busy machines.
	testLease = 16 * time.Second
	// leaseLeft is how far a test extends its page.
	leaseLeft = 5 * time.Second
	// killTime is that of a cluster with the default settings.
	killTime = time.Second
)

// busyVM is a VM that can be suspended, and that computes whenever it is not.
type busyVM struct {
	*host
	*Shim
	page *lease.Page
	// witness is the parent of the VM's cgroup. It counts the CPU time of the VM, also after its end.
	witness string
}

// startBusyVM starts a VM with a lease that ends in leaseLeft.
func startBusyVM(t *testing.T) *busyVM {
	t.Parallel()
	needNamespaces(t)
	v := &busyVM{witness: newCgroup(t)}
	v.host = newHost(t)
	v.page = v.pageOfEpoch(1)

	start := v.program("sh", "-c", "while :; do :; done")
	start.Page = v.page.Path()
	start.PIDNamespace = true
	start.Cgroup = v.witness + "/vm"
	start.Suspends = true

	v.spawner.Nice = 10
	v.Shim = v.spawn(start)
	return v
}

func (v *busyVM) pageOfEpoch(epoch uint64) *lease.Page {
	page, err := lease.Create(filepath.Join(v.run, "leases"), shim.Page{
		Host: v.host.host(epoch), Lease: uint64(testLease), Deadline: lease.Now() + uint64(leaseLeft),
	})
	if err != nil {
		v.Fatal(err)
	}
	v.Cleanup(func() { page.Close() })
	return page
}

func (v *busyVM) extend(left time.Duration) { v.page.Extend(lease.Now() + uint64(left)) }

func (v *busyVM) cpuTime() time.Duration {
	v.Helper()
	stat, err := os.ReadFile(v.witness + "/cpu.stat")
	var micros int64
	if _, scanErr := fmt.Sscanf(string(stat), "usage_usec %d", &micros); scanErr != nil {
		v.Fatal(err, scanErr)
	}
	return time.Duration(micros) * time.Microsecond
}

// idleNoise is the CPU time that the kernel may use to end the VM, or to put it back to sleep after a signal.
const idleNoise = 10 * time.Millisecond

func (v *busyVM) awaitExecution() {
	v.Helper()
	before := v.cpuTime()
	v.eventually("the VM executes", func() bool { return v.cpuTime() > before+2*idleNoise })
}

// wantNoExecution waits for the end of the lease, and requires that the VM does not execute during and after a disturbance.
func (v *busyVM) wantNoExecution(disturb func()) {
	v.Helper()
	time.Sleep(until(v.page, killTime))
	before := v.cpuTime()
	disturb()
	time.Sleep(2 * time.Second)
	if used := v.cpuTime() - before; used > idleNoise {
		v.Fatalf("the VM has executed for %v after its deadline", used)
	}
}

func (v *busyVM) awaitSuspension() {
	v.Helper()
	v.eventually("the VM is suspended", func() bool { return v.status(v.Shim).Phase == shim.Suspended })
}

// signalVM sends a signal to each process of the VM.
func (v *busyVM) signalVM(signal unix.Signal) {
	pids, _ := os.ReadFile(v.witness + "/vm/cgroup.procs")
	for pid := range strings.FieldsSeq(string(pids)) {
		if number, err := strconv.Atoi(pid); err == nil {
			unix.Kill(number, signal)
		}
	}
}

func (v *busyVM) signalShim(signal unix.Signal) {
	if process := v.Hello().Shim; vmdir.Alive(process) {
		unix.Kill(process.PID, signal)
	}
}

func TestSuspendedVMContinuesUnderLaterLease(t *testing.T) {
	v := startBusyVM(t)
	states := make(chan shim.State, 8)
	go Watch(t.Context(), v.Dir(), func(state shim.State) { states <- state })
	v.awaitExecution()
	v.wantNoExecution(func() { v.signalVM(unix.SIGCONT) })

	v.extend(time.Hour)
	v.awaitExecution()

	running := <-states
	suspended := <-states
	continued := <-states
	if running.Phase != shim.Running || suspended.Suspension.Since == 0 || suspended.Deadline != 0 {
		t.Errorf("the shim has announced %+v, and then %+v", running, suspended)
	}
	if s := continued.Suspension; s.Since != 0 || s.Count != 1 || time.Duration(s.Last) < 3*time.Second {
		t.Errorf("after the thaw, the shim has announced %+v", s)
	}
}

func TestVMNeverExecutesPastDeadlineOfStoppedShim(t *testing.T) {
	steps := []step{freezeStep, disarmStep, armStep, thawStep}

	t.Run("before the freeze", func(t *testing.T) {
		v := startBusyVM(t)
		testtier.StopProcess(t, v.Hello().Shim.PID)
		v.awaitExecution()
		v.wantNoExecution(func() { v.signalShim(unix.SIGCONT) })
		v.dies(v.Dir(), slack)
	})

	for i, last := range steps {
		t.Run("after the "+string(last), func(t *testing.T) {
			v := startBusyVM(t)
			stopped := v.stopAfter(v.Hello().Shim.PID, last)
			v.awaitExecution()
			if last == armStep || last == thawStep {
				v.awaitSuspension()
				v.extend(leaseLeft)
			}
			if got := <-stopped; !slices.Equal(got, steps[:i+1]) {
				t.Fatalf("the shim has made the steps %v", got)
			}
			v.eventually("the shim is stopped", func() bool {
				stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", v.Hello().Shim.PID))
				return strings.Contains(string(stat), ") T ")
			})

			v.wantNoExecution(func() {
				v.signalVM(unix.SIGCONT)
				v.signalShim(unix.SIGCONT)
			})

			// Only a shim that has turned its timer off survives.
			if last != disarmStep {
				v.dies(v.Dir(), slack)
				return
			}
			v.extend(time.Hour)
			v.awaitExecution()
		})
	}
}

func TestSuspendedVMEndsWithoutExecuting(t *testing.T) {
	for name, c := range map[string]struct {
		end    func(*busyVM) error
		reason shim.Reason // "": the shim records no exit
	}{
		"kill":                      {func(v *busyVM) error { return v.Kill(v.ctx(), unix.SIGKILL) }, shim.ReasonSuspended},
		"SIGTERM to shim":           {func(v *busyVM) error { return unix.Kill(v.Hello().Shim.PID, unix.SIGTERM) }, shim.ReasonSuspended},
		"SIGKILL to shim":           {func(v *busyVM) error { return unix.Kill(v.Hello().Shim.PID, unix.SIGKILL) }, ""},
		"deletion of its directory": {func(v *busyVM) error { return os.RemoveAll(v.Dir()) }, ""},
		"sweep":                     {func(v *busyVM) error { return Sweep(v.Dir()) }, ""},
		"halt":                      {func(v *busyVM) error { return Halt(v.Dir()) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			v := startBusyVM(t)
			v.awaitSuspension()
			v.wantNoExecution(func() {
				if err := c.end(v); err != nil {
					t.Error(err)
				}
			})

			exit, err := v.Wait(v.ctx())
			if exit.Reason != c.reason || errors.Is(err, ErrVanished) != (c.reason == "") {
				t.Errorf("the exit is %+v (%v), want the reason %q", exit, err, c.reason)
			}
		})
	}
}

func TestSuspendedVMIgnoresLeaseOfAnotherEpoch(t *testing.T) {
	v := startBusyVM(t)
	v.awaitSuspension()

	v.wantNoExecution(func() {
		next := v.pageOfEpoch(2)
		for _, page := range []string{next.Path(), ""} {
			var refused *RefusedError
			if err := v.Rebind(v.ctx(), page); !errors.As(err, &refused) {
				t.Errorf("rebind to %q: %v", page, err)
			}
		}

		// No daemon does this, but the shim must not trust the name of its page.
		content, _ := os.ReadFile(next.Path())
		own, err := os.OpenFile(v.page.Path(), os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer own.Close()
		own.Write(content)
	})
	v.lives(v.Hello().VM)
}

// The file system of a test can't hang, but a lease on a file holds up each open, and so an exec.
func holdUpOpens(h *host, path string) (release func()) {
	file, err := os.Open(path)
	if err != nil {
		h.Fatal(err)
	}
	h.Cleanup(func() { file.Close() })

	// Go ignores the SIGIO that asks for the release.
	if _, err := unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		h.Skipf("no lease on a file: %v", err)
	}
	return func() { unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_UNLCK) }
}

func TestStartOutlastsItsFirstLease(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("#!/bin/sh\nexec sleep 300\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	start := h.program(program)
	page := h.page(1, leaseLeft)
	start.Page = page.Path()

	release := holdUpOpens(h, program)
	renewed := make(chan struct{})
	go func() {
		defer close(renewed)
		defer release()
		for range 7 {
			time.Sleep(time.Second)
			page.Extend(lease.Now() + uint64(leaseLeft))
		}
	}()
	defer func() { <-renewed }()

	begin := time.Now()
	s := h.spawn(start)
	if took := time.Since(begin); took < leaseLeft {
		t.Fatalf("the start has taken only %v", took)
	}
	h.lives(s.Hello().VM)
}

func TestOnlyShimGetsHighPriorityAndLockedMemory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root may raise a priority")
	}
	v := startBusyVM(t)
	own, _ := unix.Getpriority(unix.PRIO_PROCESS, 0)

	const highest = 40 // the system call returns 20 - nice
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", v.Hello().Shim.PID))
	for _, thread := range threads {
		id, _ := strconv.Atoi(filepath.Base(thread))
		if priority, _ := unix.Getpriority(unix.PRIO_PROCESS, id); priority != highest {
			t.Errorf("the thread %d of the shim has the priority %d", id, priority)
		}
	}
	if priority, _ := unix.Getpriority(unix.PRIO_PROCESS, v.Hello().VM.PID); priority != own {
		t.Errorf("init has the priority %d, want %d", priority, own)
	}
	if group, err := os.ReadFile(fmt.Sprintf("/proc/%d/autogroup", v.Hello().VM.PID)); err == nil && !strings.HasSuffix(string(group), "nice 0\n") {
		t.Errorf("init is in %s", group)
	}

	memory, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", v.Hello().Shim.PID))
	t.Logf("%s", memory)
	if rollup(memory, "Locked:") == 0 {
		t.Error("the shim has no locked memory")
	}
}
