package restic

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A killed process leaves its lock behind, and 'restic unlock' removes each lock whose date is 30 minutes ago. But that date
// comes from the clock of another machine. Suppose that n1 is cut off during a pruning, and the clock of its successor n2 is
// an hour ahead. n2 would remove the lock, and its backup would reuse data that n1 is about to delete.
//
// A running restic replaces its lock every 5 minutes, by one with another id. So a lock that looks old counts as stale only
// after this daemon has seen its id for 30 minutes, on the monotonic clock.
const (
	staleAfter = 30 * time.Minute
	// looksOldAfter leaves time for reading the other locks, and for the start of 'restic unlock'.
	looksOldAfter = 25 * time.Minute
	// maxLocksRead bounds the runs of restic for a target that refuses to delete locks. Further locks must age first.
	maxLocksRead = 100
)

// seenLocks has the time at which this daemon first saw each lock, by the target and the id. A Client lasts only for one task.
var seenLocks = struct {
	sync.Mutex
	since map[string]map[string]time.Time
}{since: map[string]map[string]time.Time{}}

// withLock runs a command that locks the repository. If another lock prevents that, it removes the stale ones and tries again.
func (c *Client) withLock(ctx context.Context, run func() error) error {
	refusal := run()
	if !errors.Is(refusal, ErrLocked) {
		return refusal
	}

	if err := c.checkUnlock(ctx, refusal); err != nil {
		return err
	}
	if err := c.run(ctx, command{args: []string{"unlock"}}); err != nil {
		return err
	}
	return run()
}

// checkUnlock returns an error with the cause ErrLocked if 'restic unlock' might remove the lock of a running process.
func (c *Client) checkUnlock(ctx context.Context, refusal error) error {
	out, err := c.output(ctx, command{args: []string{"list", "--no-lock", "locks"}})
	if err != nil {
		return err
	}
	recent := noteLocks(c.target.String(), strings.Fields(string(out)))
	if len(recent) > maxLocksRead {
		return refusal
	}

	for _, id := range recent {
		var held lock
		out, err := c.output(ctx, command{args: []string{"cat", "--no-lock", "--json", "--", "lock", id}})
		if err != nil || decode(out, &held) != nil { // usually its owner has just replaced it
			return refusal
		}

		if time.Since(held.Time) > looksOldAfter && !held.hasEndedHere() {
			detail := fmt.Sprintf("the lock of PID %d on %.64q looks old, but a clock may be wrong, so it stays for another 30 minutes at most",
				held.PID, held.Hostname)
			return &Error{Cause: ErrLocked, Detail: detail}
		}
	}
	return nil
}

// noteLocks records all locks of a target, and returns those that this daemon has seen for less than staleAfter.
func noteLocks(target string, ids []string) (recent []string) {
	seenLocks.Lock()
	defer seenLocks.Unlock()

	since := map[string]time.Time{}
	for _, id := range ids {
		first, isKnown := seenLocks.since[target][id]
		if !isKnown {
			first = time.Now()
		}
		since[id] = first
		if time.Since(first) < staleAfter {
			recent = append(recent, id)
		}
	}
	seenLocks.since[target] = since
	return recent
}

// lock is restic's record of a process that uses the repository.
type lock struct {
	Time     time.Time
	Hostname string
	PID      int
}

// hasEndedHere reports whether the owner was a process of this machine, and no longer exists.
func (l lock) hasEndedHere() bool {
	hostname, err := os.Hostname()
	return err == nil && l.Hostname == hostname && l.PID > 0 && errors.Is(unix.Kill(l.PID, 0), unix.ESRCH)
}
