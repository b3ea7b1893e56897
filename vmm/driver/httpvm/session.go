package httpvm

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/shim/shims"
)

// Session monitors a hypervisor with an HTTP API. The API has no events, so the session polls:
// quickly until the guest runs, then slowly.
type Session struct {
	Place       driver.Dir
	Name        string // the hypervisor's name in messages
	Control     driver.Control
	PressButton func(context.Context) error
	// OnPoll is called before each poll, and may be nil.
	OnPoll func(context.Context)
	// SaveSnapshot writes the paused guest to a directory. loadSnapshot loads the snapshot that
	// prepareRestore has set up.
	SaveSnapshot func(ctx context.Context, folder string) error
	LoadSnapshot func(context.Context) error
	// ReadCounters returns the bytes that the guest has read and written. The field is nil if the
	// hypervisor has no counters.
	ReadCounters func(context.Context) (read, written uint64, err error)
	// ExplainExit interprets the hypervisor's exit, given the end of the console log.
	ExplainExit func(e shim.Exit, ready bool, words string) *vmm.Exit
	cancel      context.CancelFunc
	done        chan struct{}

	// stateMu serializes requests that read or change the guest's state. lastState is the last reported
	// state, or notYet to force another report.
	stateMu   sync.Mutex
	lastState driver.State
}

const (
	Timeout      = 2 * time.Second
	restFastPoll = 50 * time.Millisecond
	restSlowPoll = 500 * time.Millisecond
)

func (s *Session) StartPolling(tell func(driver.State)) *Session {
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(context.Background())
	s.done = make(chan struct{})
	go s.pollLoop(ctx, tell)
	return s
}

func (s *Session) pollLoop(ctx context.Context, tell func(driver.State)) {
	defer close(s.done)
	for {
		if s.OnPoll != nil {
			s.OnPoll(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(s.pollState(ctx, tell)):
		}
	}
}

// pollState reports the guest's state if it has changed, and returns the delay until the next poll.
func (s *Session) pollState(ctx context.Context, tell func(driver.State)) time.Duration {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	state, err := s.Control.QueryState(ctx)
	if err == nil && state != driver.NotYet && state != s.lastState {
		s.lastState = state
		tell(state)
	}
	if s.lastState == driver.NotYet {
		return restFastPoll
	}
	return restSlowPoll
}

// setPaused pauses or resumes the guest. The state is checked first, because hypervisors reject a
// redundant request.
func (s *Session) setPaused(ctx context.Context, pause bool) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	state, err := s.Control.QueryState(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", s.Name, err)
	case state == driver.NotYet:
		return fmt.Errorf("the guest of %s is not running", s.Name)
	}
	s.lastState = driver.NotYet // makes the next poll report the state
	switch {
	case (state == driver.Paused) == pause:
	case pause:
		err = s.Control.Pause(ctx)
	default:
		err = s.Control.Resume(ctx)
	}
	if err == nil && pause {
		s.lastState = driver.Paused // the caller reports this pause
	}
	return err
}

func (s *Session) Pause(ctx context.Context) error { return s.setPaused(ctx, true) }

func (s *Session) Resume(ctx context.Context) error { return s.setPaused(ctx, false) }

func (s *Session) RequestStop(ctx context.Context, _ *shims.Shim) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	for {
		state, err := s.Control.QueryState(ctx)
		switch {
		case err == nil && state == driver.Paused:
			if err := s.Control.Resume(ctx); err != nil {
				return err
			}
			return s.PressButton(ctx)
		case err == nil && state == driver.Running:
			return s.PressButton(ctx)
		case err != nil && !IsNotListening(err):
			return fmt.Errorf("%s: %w", s.Name, err)
		}
		select { // the hypervisor may still be starting
		case <-ctx.Done():
			return fmt.Errorf("%s does not respond on its socket, or has no guest yet", s.Name)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

var errNoDiskCounters = errors.New("it does not report what its guest reads and writes")

func (s *Session) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	if s.ReadCounters == nil {
		return 0, 0, errNoDiskCounters
	}
	return s.ReadCounters(ctx)
}

func (s *Session) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	said, _ := console.Tail(s.Place.Console, 8<<10)
	last := string(said)
	if i := strings.LastIndex(last, "--- attempt "); i >= 0 {
		last = last[i:]
		_, last, _ = strings.Cut(last, "\n")
	}
	if end := driver.StepFailure(e, last); end != nil {
		return end
	}
	if e.Signal != 0 {
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: driver.Crashed, Message: s.Name + " was ended by a signal. " + driver.LastLines(last, 3, 600)}
	}
	return s.ExplainExit(e, ready, last)
}

func (s *Session) Close() {
	s.cancel()
	<-s.done
}

func (s *Session) SetGuestMemory(ctx context.Context, leave, boot uint64) error {
	b, can := s.Control.(balloonSizer)
	if !can {
		return errors.New(s.Name + " has no balloon")
	}
	return b.SetBalloon(ctx, boot-leave)
}

func (s *Session) GuestMemory(ctx context.Context, boot uint64) (uint64, error) {
	b, can := s.Control.(balloonSizer)
	if !can {
		return 0, errors.New(s.Name + " has no balloon")
	}
	taken, err := b.BalloonSize(ctx, boot)
	return boot - min(taken, boot), err
}

// balloonSizer is a control whose API uses the size of the balloon, not the size of the guest's memory.
type balloonSizer interface {
	SetBalloon(ctx context.Context, mib uint64) error
	BalloonSize(ctx context.Context, boot uint64) (mib uint64, err error)
}

// RefillMs is the refill time of a rate limiter's token bucket, so the bucket size is a rate per
// second.
const RefillMs = 1000
