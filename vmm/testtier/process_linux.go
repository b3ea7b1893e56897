package testtier

import (
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/procfile"
)

// StopProcess sends SIGSTOP to a process, and returns when none of its threads runs any more. The signal alone is not
// enough: the other threads continue, and can answer a request, until the thread that gets the signal is scheduled.
func StopProcess(t testing.TB, pid int) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatalf("stop the process %d: %v", pid, err)
	}

	deadline := time.Now().Add(time.Minute)
	for hasActiveThread(pid) {
		if time.Now().After(deadline) {
			t.Fatalf("the process %d does not stop", pid)
		}
		time.Sleep(time.Millisecond)
	}
}

// hasActiveThread reports whether a thread of a process has neither stopped nor ended.
func hasActiveThread(pid int) bool {
	for _, thread := range procfile.ReadThreads(pid) {
		if !thread.IsStopped() {
			return true
		}
	}
	return false
}
