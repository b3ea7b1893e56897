package runner

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guestconn"
)

// Each retry has the current time and a new seed. A missing agent, or an error from the agent, ends
// the retries.
func TestNotifyRestoredRetriesUntilAnswered(t *testing.T) {
	defer func(d time.Duration) { guestconn.AgentCallTimeout = d }(guestconn.AgentCallTimeout)
	guestconn.AgentCallTimeout = 3 * time.Second
	g := newGuestAgent(t)
	var a guestconn.Agents
	defer a.Close()
	var heard []agent.Restored
	g.Restored = func(r agent.Restored) (time.Duration, error) {
		switch heard = append(heard, r); len(heard) {
		case 2:
			return 1500 * time.Millisecond, nil
		case 3:
			return 0, errors.New("no clock")
		}
		<-t.Context().Done()
		return 0, nil
	}
	tell := func(patience time.Duration, at string) (time.Duration, error) {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		return a.NotifyRestored(ctx, at, agent.Restored{Name: "web", UID: "1-7", Attempt: 2})
	}
	begin := time.Now()
	if step, err := tell(time.Minute, g.at); err != nil || step != 1500*time.Millisecond {
		t.Error(step, err)
	}
	if len(heard) != 2 || bytes.Equal(heard[0].Seed, heard[1].Seed) || len(heard[1].Seed) != guestconn.SeedSize || heard[1].Name != "web" || heard[1].UID != "1-7" || heard[1].Attempt != 2 {
		t.Fatalf("%+v", heard)
	}
	if first, second := time.Unix(0, heard[0].UnixNS), time.Unix(0, heard[1].UnixNS); first.Before(begin.Round(0)) || !second.After(first) || second.After(time.Now()) {
		t.Errorf("told %v and %v", first, second)
	}
	if _, err := tell(time.Minute, g.at); !errors.Is(err, agent.Error("no clock")) || len(heard) != 3 {
		t.Error(err, len(heard))
	}
	if _, err := tell(time.Minute, filepath.Join(t.TempDir(), "none")); !errors.Is(err, unix.ENOENT) {
		t.Error(err)
	}
	guestconn.AgentCallTimeout = 300 * time.Millisecond
	if _, err := tell(time.Second, g.at); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}
