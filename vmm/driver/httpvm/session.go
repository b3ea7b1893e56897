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

// The states of a guest that both hypervisors report under the same name.
const (
	StateRunning = "Running"
	StatePaused  = "Paused"
)

// ParseState converts the state that a hypervisor reports. All other states, such as "Not started" and
// "Created", are driver.NotRunning.
func ParseState(state string) driver.State {
	switch state {
	case StateRunning:
		return driver.Running
	case StatePaused:
		return driver.Paused
	}
	return driver.NotRunning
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
	Timeout = 2 * time.Second

	fastPoll  = 50 * time.Millisecond // while the guest's state is unknown
	slowPoll  = 500 * time.Millisecond
	startPoll = 20 * time.Millisecond // for a request that waits for the hypervisor to start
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
		if poller, ok := s.api.(Poller); ok {
			poller.Poll(ctx)
		}
		if s.mustPressAgain() {
			_ = s.pressButton(ctx) // the first press has been reported
		}

		delay := s.pollState(ctx, onState)
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
	}
}

// mustPressAgain reports whether it is time to repeat a press of the power button, which a booting guest may have
// missed.
func (s *Session) mustPressAgain() bool {
	lastPress := s.pressed.Load()
	if lastPress == nil || time.Since(*lastPress) <= driver.ButtonRetry {
		return false
	}
	return time.Now().Before(s.dir.BootDeadline(driver.APISocket))
}

// pollState reports the guest's state if it has changed, and returns the delay until the next poll.
func (s *Session) pollState(ctx context.Context, onState func(driver.State)) time.Duration {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	state, err := s.api.QueryState(ctx)
	hasGuest := err == nil && state != driver.NotRunning
	if hasGuest && state != s.lastState {
		s.lastState = state
		onState(state)
	}

	if s.lastState == driver.NotRunning {
		return fastPoll
	}
	return slowPoll
}

// changeState makes the guest driver.Paused or driver.Running. The state is checked first, because hypervisors
// reject a redundant request.
func (s *Session) changeState(ctx context.Context, want driver.State) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	state, err := s.api.QueryState(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	if state == driver.NotRunning {
		return fmt.Errorf("the guest of %s is not running", s.name)
	}

	s.lastState = driver.NotRunning // makes the next poll report the state
	if want == driver.Running {
		if state == driver.Paused {
			return s.api.Resume(ctx)
		}
		return nil
	}

	if state != driver.Paused {
		if err := s.api.Pause(ctx); err != nil {
			return err
		}
	}
	s.lastState = driver.Paused // the caller reports this pause
	return nil
}

// Pause stops the guest's vCPUs through the hypervisor's HTTP API.
func (s *Session) Pause(ctx context.Context) error { return s.changeState(ctx, driver.Paused) }

// Resume continues a paused guest through the hypervisor's HTTP API.
func (s *Session) Resume(ctx context.Context) error { return s.changeState(ctx, driver.Running) }

// RequestStop presses the guest's power button through the HTTP API. It first waits for a hypervisor that is
// starting, and resumes a paused guest.
func (s *Session) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()

	state, err := s.waitForGuest(ctx)
	if err != nil {
		return err
	}
	if state == driver.Paused {
		if err := s.api.Resume(ctx); err != nil {
			return err
		}
	}
	return s.pressButton(ctx)
}

// waitForGuest returns the guest's state as soon as the guest is running or paused.
func (s *Session) waitForGuest(ctx context.Context) (driver.State, error) {
	for {
		state, err := s.api.QueryState(ctx)
		if err != nil && !IsNotListening(err) {
			return driver.NotRunning, fmt.Errorf("%s: %w", s.name, err)
		}
		hasGuest := state == driver.Running || state == driver.Paused
		if err == nil && hasGuest {
			return state, nil
		}

		select { // the hypervisor may still be starting
		case <-ctx.Done():
			return driver.NotRunning, fmt.Errorf("%s does not respond on its socket, or has no guest yet", s.name)
		case <-time.After(startPoll):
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
	if exit := driver.StepFailure(e, console); exit != nil {
		return exit
	}
	if e.Signal != 0 {
		return &vmm.Exit{
			Code:    driver.SignalCode(e.Signal),
			Reason:  vocab.Crashed,
			Message: s.name + " was ended by a signal. " + driver.Excerpt(console),
		}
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

// RemoveStale removes what the previous instance has left in a run directory, and the files named by more.
func RemoveStale(dir driver.Dir, more ...string) error {
	names := append(more, driver.APISocket, driver.AgentSocket, driver.VsockSocket, driver.ExitLog, LogFile)
	if err := hostfs.RemoveStale(dir.Run, names...); err != nil {
		return fmt.Errorf("remove the files of the previous instance: %w", err)
	}
	return nil
}
