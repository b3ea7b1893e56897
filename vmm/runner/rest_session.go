package runner

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/shim/shims"
)

// restSession monitors a hypervisor with an HTTP API. The API has no events, so the session polls:
// quickly until the guest runs, then slowly.
type restSession struct {
	place       place
	name        string // the hypervisor's name in messages
	control     control
	pressButton func(context.Context) error
	// onPoll is called before each poll, and may be nil.
	onPoll func(context.Context)
	// saveSnapshot writes the paused guest to a directory. loadSnapshot loads the snapshot that
	// prepareRestore has set up.
	saveSnapshot func(ctx context.Context, folder string) error
	loadSnapshot func(context.Context) error
	// readCounters returns the bytes that the guest has read and written. The field is nil if the
	// hypervisor has no counters.
	readCounters func(context.Context) (read, written uint64, err error)
	// explainExit interprets the hypervisor's exit, given the end of the console log.
	explainExit func(e shim.Exit, ready bool, words string) *vmm.Exit
	cancel      context.CancelFunc
	done        chan struct{}

	// stateMu serializes requests that read or change the guest's state. lastState is the last reported
	// state, or notYet to force another report.
	stateMu   sync.Mutex
	lastState guestState
}

const (
	restTimeout  = 2 * time.Second
	restFastPoll = 50 * time.Millisecond
	restSlowPoll = 500 * time.Millisecond
)

func (s *restSession) startPolling(tell func(guestState)) *restSession {
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(context.Background())
	s.done = make(chan struct{})
	go s.pollLoop(ctx, tell)
	return s
}

func (s *restSession) pollLoop(ctx context.Context, tell func(guestState)) {
	defer close(s.done)
	for {
		if s.onPoll != nil {
			s.onPoll(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(s.pollState(ctx, tell)):
		}
	}
}

// pollState reports the guest's state if it has changed, and returns the delay until the next poll.
func (s *restSession) pollState(ctx context.Context, tell func(guestState)) time.Duration {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, restTimeout)
	defer cancel()
	state, err := s.control.queryState(ctx)
	if err == nil && state != notYet && state != s.lastState {
		s.lastState = state
		tell(state)
	}
	if s.lastState == notYet {
		return restFastPoll
	}
	return restSlowPoll
}

// setPaused pauses or resumes the guest. The state is checked first, because hypervisors reject a
// redundant request.
func (s *restSession) setPaused(ctx context.Context, pause bool) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, restTimeout)
	defer cancel()
	state, err := s.control.queryState(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", s.name, err)
	case state == notYet:
		return fmt.Errorf("the guest of %s is not running", s.name)
	}
	s.lastState = notYet // makes the next poll report the state
	switch {
	case (state == paused) == pause:
	case pause:
		err = s.control.pause(ctx)
	default:
		err = s.control.resume(ctx)
	}
	if err == nil && pause {
		s.lastState = paused // the caller reports this pause
	}
	return err
}

func (s *restSession) pause(ctx context.Context) error { return s.setPaused(ctx, true) }

func (s *restSession) resume(ctx context.Context) error { return s.setPaused(ctx, false) }

func (s *restSession) requestStop(ctx context.Context, _ *shims.Shim) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		state, err := s.control.queryState(ctx)
		switch {
		case err == nil && state == paused:
			if err := s.control.resume(ctx); err != nil {
				return err
			}
			return s.pressButton(ctx)
		case err == nil && state == running:
			return s.pressButton(ctx)
		case err != nil && !isNotListening(err):
			return fmt.Errorf("%s: %w", s.name, err)
		}
		select { // the hypervisor may still be starting
		case <-ctx.Done():
			return fmt.Errorf("%s does not respond on its socket, or has no guest yet", s.name)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

var errNoDiskCounters = errors.New("it does not report what its guest reads and writes")

func (s *restSession) diskCounters(ctx context.Context) (read, written uint64, err error) {
	if s.readCounters == nil {
		return 0, 0, errNoDiskCounters
	}
	return s.readCounters(ctx)
}

func (s *restSession) classifyExit(e shim.Exit, ready bool) *vmm.Exit {
	said, _ := console.Tail(s.place.console, 8<<10)
	last := string(said)
	if i := strings.LastIndex(last, "--- attempt "); i >= 0 {
		last = last[i:]
		_, last, _ = strings.Cut(last, "\n")
	}
	if end := stepFailure(e, last); end != nil {
		return end
	}
	if e.Signal != 0 {
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: Crashed, Message: s.name + " was ended by a signal. " + lastLines(last, 3, 600)}
	}
	return s.explainExit(e, ready, last)
}

func (s *restSession) close() {
	s.cancel()
	<-s.done
}
