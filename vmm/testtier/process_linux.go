package testtier

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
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

// hasActiveThread reports whether a thread of a process has neither stopped nor ended. See proc_pid_stat(5).
func hasActiveThread(pid int) bool {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	for _, file := range files {
		stat, err := os.ReadFile(file)
		endOfName := bytes.LastIndex(stat, []byte(") "))
		if err != nil || endOfName < 0 {
			continue // the thread has ended
		}

		if state := stat[endOfName+2]; state != 'T' && state != 'Z' {
			return true
		}
	}
	return false
}
