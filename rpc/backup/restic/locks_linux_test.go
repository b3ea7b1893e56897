package restic

import (
	"errors"
	"fmt"
	"math"
	"os"
	"testing"
	"time"
)

// lockRepository replaces restic by a script whose repository has one lock, until 'restic unlock' runs.
func lockRepository(t *testing.T, id, hostname string, pid int, age time.Duration) {
	t.Helper()
	replaceRestic(t, fmt.Sprintf(`case "$*" in
		*" locks") echo %s;;
		*" lock "*) echo '{"time": %q, "hostname": %q, "pid": %d}';;
		*" unlock") touch "$0.unlocked";;
		*) test -e "$0.unlocked" || { echo "Fatal: repository is already locked" >&2; exit 1; };;
	esac`, id, time.Now().Add(-age).Format(time.RFC3339), hostname, pid))
}

func TestLockOfAWrongClockStaysWhileItIsRenewed(t *testing.T) {
	client := newTestClient(t, t.TempDir())
	passTime := func(id string) {
		if since := seenLocks.since[client.target.String()]; since != nil {
			since[id] = since[id].Add(-staleAfter)
		}
	}

	for _, id := range []string{"first", "renewed"} {
		lockRepository(t, id, "elsewhere", 1, 2*time.Hour)
		if err := client.Prune(t.Context()); !errors.Is(err, ErrLocked) {
			t.Fatalf("beside the %s lock: got %v", id, err)
		}
		passTime(id)
	}

	if err := client.Prune(t.Context()); err != nil {
		t.Errorf("after the last renewal: got %v", err)
	}
}

func TestOldLockOfThisMachineStaysWhileItsProcessExists(t *testing.T) {
	hostname, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	client := newTestClient(t, t.TempDir())

	lockRepository(t, "running", hostname, os.Getpid(), 2*time.Hour)
	if err := client.Prune(t.Context()); !errors.Is(err, ErrLocked) {
		t.Errorf("beside a running process: got %v", err)
	}

	lockRepository(t, "ended", hostname, math.MaxInt32, 2*time.Hour)
	if err := client.Prune(t.Context()); err != nil {
		t.Errorf("after its end: got %v", err)
	}
}
