//go:build linux && amd64

package main

import (
	"context"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/guest/pid1"
)

// stopper has the state of the requests to stop the main program.
type stopper struct {
	requested, expired context.Context // expired ends with the grace period
	request, expire    context.CancelFunc

	mu    sync.Mutex
	timer *time.Timer
}

func newStopper() *stopper {
	s := &stopper{}
	s.requested, s.request = context.WithCancel(context.Background())
	s.expired, s.expire = context.WithCancel(context.Background())
	return s
}

// followButton requests the stop at each press of the power button. The host kills the whole VM at the end of
// hostGrace, so some of that time is reserved for writing cached data.
func (s *stopper) followButton(pressed <-chan pid1.Press, hostGrace time.Duration) {
	reserve := min(hostGrace/4, 5*time.Second)
	for range pressed {
		s.begin(hostGrace - reserve)
	}
}

// begin requests the stop. The grace period of an earlier request stays.
func (s *stopper) begin(grace time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer == nil {
		s.timer = time.AfterFunc(grace, s.expire)
	}
	s.request()
}

// setGrace requests the stop, and replaces the grace period.
func (s *stopper) setGrace(grace time.Duration) {
	if grace == 0 {
		s.expire() // before the request, so that the program gets no stop signal
	}
	s.begin(grace)
	s.timer.Reset(grace)
}
