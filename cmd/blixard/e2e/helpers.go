package e2e

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/vmm/durable"
)

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// eventually calls try until it succeeds, and fails the test after d.
func eventually(t testing.TB, d time.Duration, what string, try func() error) {
	t.Helper()
	start := time.Now()
	for {
		err := try()
		if err == nil {
			return
		}
		if time.Since(start) > d {
			t.Fatalf("%s: not within %s: %v", what, d, err)
		}
		time.Sleep(pollInterval(time.Since(start)))
	}
}

// bootTimeout is for an emulated guest on a busy machine, where a boot has taken over 90 s.
const bootTimeout = 5 * time.Minute

// pollInterval grows with the time that a test has waited. Most polls run a command or read the whole state
// of the cluster, so frequent ones would take the CPU from the guests that the test waits for.
func pollInterval(waited time.Duration) time.Duration {
	const (
		shortest = 30 * time.Millisecond
		longest  = 400 * time.Millisecond
	)
	return min(shortest+waited/4, longest)
}

func testContext(t testing.TB) context.Context {
	c, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	t.Cleanup(cancel)
	return c
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func putFile(t testing.TB, path, content string) {
	t.Helper()
	if err := durable.WriteFileWithParents(path, []byte(content), 0o755); err != nil {
		t.Fatal(err)
	}
}

func freeAddress(t testing.TB) string {
	t.Helper()
	address, err := local.FreeAddress()
	if err != nil {
		t.Fatal(err)
	}
	return address
}

func tailOf(s string, n int) string { return s[max(0, len(s)-n):] }
