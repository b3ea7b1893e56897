package testtier

import (
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
)

// RunsUnderCaps reports whether this is a process with 512 MiB of memory and limited CPU time, which its children inherit.
// Otherwise it runs the test in one.
func RunsUnderCaps(t *testing.T, cpuSeconds uint64) bool {
	const (
		variable    = "BLIXARD_TEST_UNDER_CAPS"
		memoryBytes = 512 << 20
	)
	if os.Getenv(variable) == "" {
		pattern := strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^")
		child := exec.Command(os.Args[0], "-test.run=^"+pattern+"$")
		child.Env = append(os.Environ(), variable+"=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v\n%.600s", err, out)
		}
		return false
	}

	debug.SetGCPercent(100) // the scripts trade memory for speed
	for resource, limit := range map[int]uint64{syscall.RLIMIT_DATA: memoryBytes, syscall.RLIMIT_CPU: cpuSeconds} {
		if err := syscall.Setrlimit(resource, &syscall.Rlimit{Cur: limit, Max: limit}); err != nil {
			t.Fatal(err)
		}
	}
	return true
}
