package httpvm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// API is the requests of one hypervisor, for one instance.
type API interface {
	driver.Control
	// PressButton asks the guest to shut down.
	PressButton(context.Context) error
	// SaveSnapshot writes the paused guest to a directory.
	SaveSnapshot(ctx context.Context, dir string) error
	// LoadSnapshot loads the snapshot that PrepareRestore has set up, and leaves the guest paused.
	LoadSnapshot(context.Context) error
	// SetBalloon sets the target size of the balloon.
	SetBalloon(ctx context.Context, mib uint64) error
	// BalloonSize returns the size of the balloon, in a guest with boot MiB of memory.
	BalloonSize(ctx context.Context, boot uint64) (mib uint64, err error)
	// ExplainExit interprets the hypervisor's exit, given the end of the console log.
	ExplainExit(e shim.Exit, ready bool, console string) *vmm.Exit
}

// Poller is an API that has work to do before each poll.
type Poller interface {
	Poll(context.Context)
}

// Session monitors a hypervisor with an HTTP API. The API has no events, so the session polls:
// quickly until the guest runs, then slowly.
type Session struct {
	name   string // the hypervisor's name in messages
	dir    driver.Dir
	api    API
	cancel context.CancelFunc
	done   chan struct{}
	// pressed is the time of the last press of the power button, or nil.
	pressed atomic.Pointer[time.Time]

	// stateMu serializes requests that read or change the guest's state. lastState is the last reported
	// state, or NotRunning to force another report.
	stateMu   sync.Mutex
	lastState driver.State
}

var (
	_ driver.Session     = (*Session)(nil)
	_ driver.Saver       = (*Session)(nil)
	_ driver.Ballooner   = (*Session)(nil)
	_ driver.DiskCounter = (*Session)(nil)
)

// LogFile is the hypervisor's own log, in a VM's run directory.
const LogFile = "vmm.log"

const (
	// Timeout limits one request.
	Timeout  = 2 * time.Second
	fastPoll = 50 * time.Millisecond
	slowPoll = 500 * time.Millisecond
)

// Open returns a session for the hypervisor with a name, and starts to poll it.
func Open(name string, dir driver.Dir, api API, onState func(driver.State)) *Session {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Session{name: name, dir: dir, api: api, cancel: cancel, done: make(chan struct{})}
	go s.pollLoop(ctx, onState)
	return s
}

func (s *Session) pollLoop(ctx context.Context, onState func(driver.State)) {
	defer close(s.done)
	for {
		if p, ok := s.api.(Poller); ok {
			p.Poll(ctx)
		}
		if at := s.pressed.Load(); at != nil && time.Since(*at) > driver.ButtonRetry && time.Now().Before(s.dir.BootDeadline(driver.APISocket)) {
			_ = s.pressButton(ctx) // the first press has been reported
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(s.pollState(ctx, onState)):
		}
	}
}

// pollState reports the guest's state if it has changed, and returns the delay until the next poll.
func (s *Session) pollState(ctx context.Context, onState func(driver.State)) time.Duration {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	state, err := s.api.QueryState(ctx)
	if err == nil && state != driver.NotRunning && state != s.lastState {
		s.lastState = state
		onState(state)
	}
	if s.lastState == driver.NotRunning {
		return fastPoll
	}
	return slowPoll
}

// setPaused pauses or resumes the guest. The state is checked first, because hypervisors reject a
// redundant request.
func (s *Session) setPaused(ctx context.Context, pause bool) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	state, err := s.api.QueryState(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", s.name, err)
	case state == driver.NotRunning:
		return fmt.Errorf("the guest of %s is not running", s.name)
	}
	s.lastState = driver.NotRunning // makes the next poll report the state
	switch {
	case (state == driver.Paused) == pause:
	case pause:
		err = s.api.Pause(ctx)
	default:
		err = s.api.Resume(ctx)
	}
	if err == nil && pause {
		s.lastState = driver.Paused // the caller reports this pause
	}
	return err
}

// Pause stops the guest's vCPUs through the hypervisor's HTTP API.
func (s *Session) Pause(ctx context.Context) error { return s.setPaused(ctx, true) }

// Resume continues a paused guest through the hypervisor's HTTP API.
func (s *Session) Resume(ctx context.Context) error { return s.setPaused(ctx, false) }

// RequestStop presses the guest's power button through the HTTP API. It first waits for a hypervisor that is
// starting, and resumes a paused guest.
func (s *Session) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	for {
		state, err := s.api.QueryState(ctx)
		switch {
		case err == nil && state == driver.Paused:
			if err := s.api.Resume(ctx); err != nil {
				return err
			}
			return s.pressButton(ctx)
		case err == nil && state == driver.Running:
			return s.pressButton(ctx)
		case err != nil && !IsNotListening(err):
			return fmt.Errorf("%s: %w", s.name, err)
		}
		select { // the hypervisor may still be starting
		case <-ctx.Done():
			return fmt.Errorf("%s does not respond on its socket, or has no guest yet", s.name)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (s *Session) pressButton(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	s.pressed.Store(new(time.Now()))
	return s.api.PressButton(ctx)
}

var errNoDiskCounters = errors.New("the hypervisor does not report what its guest reads and writes")

// DiskCounters returns how much the guest has read from and written to its disks, if the hypervisor's HTTP
// API counts that.
func (s *Session) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	counter, ok := s.api.(driver.DiskCounter)
	if !ok {
		return 0, 0, errNoDiskCounters
	}
	return counter.DiskCounters(ctx)
}

// ClassifyExit explains why the hypervisor has ended, from its exit status and the end of the console.
func (s *Session) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	console := s.dir.ConsoleTail()
	if end := driver.StepFailure(e, console); end != nil {
		return end
	}
	if e.Signal != 0 {
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: vocab.Crashed, Message: s.name + " was ended by a signal. " + driver.LastLines(console, 3, 600)}
	}
	return s.api.ExplainExit(e, ready, console)
}

// Close stops watching the hypervisor's HTTP API. The guest continues to run.
func (s *Session) Close() {
	s.cancel()
	<-s.done
}

// SetGuestMemory sizes the balloon through the HTTP API, so that the guest has keep MiB of the memory that it
// booted with.
func (s *Session) SetGuestMemory(ctx context.Context, keep, boot uint64) error {
	return s.api.SetBalloon(ctx, boot-keep)
}

// GuestMemory returns the MiB that the balloon leaves to the guest, according to the HTTP API.
func (s *Session) GuestMemory(ctx context.Context, boot uint64) (uint64, error) {
	taken, err := s.api.BalloonSize(ctx, boot)
	return boot - min(taken, boot), err
}

// RefillMs is the refill time of a rate limiter's token bucket, so the bucket size is a rate per
// second.
const RefillMs = 1000

// GuestCID is the vsock address of each guest. The hypervisors implement vsock themselves, so the
// address need not be unique on the host.
const GuestCID = 3

// RemoveStale removes what the previous instance has left in a run directory.
func RemoveStale(dir driver.Dir, more ...string) error {
	return hostfs.RemoveStale(dir.Run, append(more, driver.APISocket, driver.AgentSocket, driver.VsockSocket, driver.ExitLog, LogFile)...)
}
