package e2e

import (
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A test waits for a condition, and its time limit only ends a wait that would never end. The tests state
// their limits for an idle machine, and the harness stretches them by the present load.

// bootTimeout is for an emulated guest on a busy machine, where a boot has taken over 90 s.
const bootTimeout = 5 * time.Minute

// stretch returns the time limit that corresponds to d under the present load of the machine.
func stretch(d time.Duration) time.Duration {
	var info unix.Sysinfo_t
	orPanic(0, unix.Sysinfo(&info))

	loadOfLastMinute := float64(info.Loads[0]) / (1 << unix.SI_LOAD_SHIFT)
	return stretchBy(d, loadOfLastMinute/float64(runtime.NumCPU()))
}

// stretchBy multiplies a time limit by the number of tasks that share a core. No limit grows beyond bootTimeout,
// so that a test that hangs reports its own failure before 'go test' ends the program.
func stretchBy(d time.Duration, tasksPerCore float64) time.Duration {
	stretched := time.Duration(float64(d) * tasksPerCore).Round(time.Second)
	return max(d, min(stretched, bootTimeout))
}

// stretchTimeoutFlag stretches the limit of a command line that begins with --timeout.
func stretchTimeoutFlag(args []string) []string {
	if len(args) < 2 || args[0] != "--timeout" {
		return args
	}

	args = slices.Clone(args)
	args[1] = stretch(orPanic(time.ParseDuration(args[1]))).String()
	return args
}

// eventually calls try until it succeeds. The test fails after d, or later on a busy machine.
func eventually(t testing.TB, d time.Duration, what string, try func() error) {
	t.Helper()
	pollUntil(t, func() time.Duration { return stretch(d) }, what, try)
}

// atTheLatest is like eventually, for a deadline that Blixard must keep under any load.
func atTheLatest(t testing.TB, d time.Duration, what string, try func() error) {
	t.Helper()
	pollUntil(t, func() time.Duration { return d }, what, try)
}

func pollUntil(t testing.TB, limit func() time.Duration, what string, try func() error) {
	t.Helper()
	start := time.Now()
	for {
		err := try()
		if err == nil {
			return
		}
		if d := limit(); time.Since(start) > d {
			t.Fatalf("%s: not within %s: %v", what, d, err)
		}
		time.Sleep(pollInterval(time.Since(start)))
	}
}

// pollInterval grows with the time that a test has waited. Most polls run a command or read the whole state
// of the cluster, so frequent ones would take the CPU from the guests that the test waits for.
func pollInterval(waited time.Duration) time.Duration {
	const (
		shortest = 30 * time.Millisecond
		longest  = 400 * time.Millisecond
	)
	return min(shortest+waited/4, longest)
}
