package testtier

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var idOfRoot = regexp.MustCompile(`(?m)^(Uid|Gid|Groups):.*\b0\b.*`)

// WantUnprivileged fails the test unless each thread of a process has no id of root, has exactly the given
// capabilities, can't gain others, and has a filter of system calls.
func WantUnprivileged(t testing.TB, pid int, capabilities ...int) {
	t.Helper()
	var mask uint64
	for _, capability := range capabilities {
		mask |= 1 << capability
	}
	wanted := []string{fmt.Sprintf("CapPrm:\t%016x", mask), fmt.Sprintf("CapInh:\t%016x", 0), "NoNewPrivs:\t1", "Seccomp:\t2"}

	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if len(threads) == 0 {
		t.Fatalf("process %d does not exist", pid)
	}
	for _, path := range threads {
		status, err := os.ReadFile(path)
		if err != nil {
			continue // the thread has ended
		}

		if line := idOfRoot.Find(status); line != nil {
			t.Fatalf("%s has %q", path, line)
		}
		for _, line := range wanted {
			if !strings.Contains(string(status), line) {
				t.Fatalf("%s lacks %q:\n%s", path, line, status)
			}
		}
	}
}
