package guestconn

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
)

// Each retry has the current time and a new seed. A missing agent, or an error from the agent, ends
// the retries.
func TestNotifyRestoredRetriesUntilAnswered(t *testing.T) {
	defer func(d time.Duration) { agentCallTimeout = d }(agentCallTimeout)
	agentCallTimeout = 3 * time.Second
	g := newGuestAgent(t)
	var a Agents
	defer a.Close()
	var received []agent.Restored
	g.Restored = func(r agent.Restored) (time.Duration, error) {
		switch received = append(received, r); len(received) {
		case 2:
			return 1500 * time.Millisecond, nil
		case 3:
			return 0, errors.New("no clock")
		}
		<-t.Context().Done()
		return 0, nil
	}
	onState := func(timeout time.Duration, at string) (time.Duration, error) {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return a.NotifyRestored(ctx, at, agent.Restored{Name: "web", UID: "1-7", Attempt: 2})
	}
	begin := time.Now()
	if step, err := onState(time.Minute, g.at); err != nil || step != 1500*time.Millisecond {
		t.Error(step, err)
	}
	if len(received) != 2 || bytes.Equal(received[0].Seed, received[1].Seed) || len(received[1].Seed) != seedSize || received[1].Name != "web" || received[1].UID != "1-7" || received[1].Attempt != 2 {
		t.Fatalf("%+v", received)
	}
	first := time.Unix(0, received[0].UnixNS)
	second := time.Unix(0, received[1].UnixNS)
	if first.Before(begin.Round(0)) || !second.After(first) || second.After(time.Now()) {
		t.Errorf("told %v and %v", first, second)
	}
	if _, err := onState(time.Minute, g.at); !errors.Is(err, agent.Error("no clock")) || len(received) != 3 {
		t.Error(err, len(received))
	}
	if _, err := onState(time.Minute, filepath.Join(t.TempDir(), "none")); !errors.Is(err, unix.ENOENT) {
		t.Error(err)
	}
	agentCallTimeout = 300 * time.Millisecond
	if _, err := onState(time.Second, g.at); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}
