//go:build linux && amd64

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/procfile"
)

// stopper has the state of the requests to stop a container or the VM.
type stopper struct {
	requested, expired context.Context // expired ends with the grace period, and then ends requested
	request, expire    context.CancelFunc

	mu       sync.Mutex
	timer    *time.Timer
	deadline time.Time // zero before the first grace period
}

// newStopper returns a stopper whose grace period ends at the latest with limit.
func newStopper(limit context.Context) *stopper {
	s := &stopper{}
	s.expired, s.expire = context.WithCancel(limit)
	s.requested, s.request = context.WithCancel(s.expired)
	return s
}

func (s *stopper) isRequested() bool { return s.requested.Err() != nil }

// setGraceIf requests the stop. The grace period replaces an earlier one if replaces returns true for the rest of that one.
func (s *stopper) setGraceIf(grace time.Duration, replaces func(rest time.Duration) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer != nil {
		if !replaces(time.Until(s.deadline)) {
			return
		}
		s.timer.Stop()
	}

	s.deadline = time.Now().Add(grace)
	s.timer = time.AfterFunc(grace, s.expire)
	if grace > 0 { // otherwise the program gets no stop signal
		s.request()
	}
}

// timeLeft returns the rest of the grace period.
func (s *stopper) timeLeft() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Until(s.deadline)
}

func (s *stopper) shortenGrace(grace time.Duration) {
	s.setGraceIf(grace, func(rest time.Duration) bool { return grace < rest })
}

// followButton requests the stop at each press of the power button. The host kills the whole VM at the end of its
// grace period, so some of that time is reserved for writing cached data.
func (s *supervisor) followButton(pressed <-chan pid1.Press) {
	reserve := min(s.config.StopGrace/4, 5*time.Second)
	for range pressed {
		s.stop.setGraceIf(s.config.StopGrace-reserve, func(time.Duration) bool { return false })
	}
}

// stopWithin is agent.Server.Stop.
func (s *supervisor) stopWithin(grace time.Duration) {
	s.hasRequestedGrace.Store(true)
	s.stop.setGraceIf(grace, func(time.Duration) bool { return true })
}

// awaitStop returns when the stop of the VM was requested, and is complete.
func (s *supervisor) awaitStop() {
	<-s.stop.requested.Done()
	for _, ctr := range s.containers {
		s.awaitExit(ctr)
	}
	s.awaitOneOffs(s.stop.expired)
	s.shutDown()
}

func (s *supervisor) awaitExit(ctr *supervisedContainer) {
	if e, err := s.findExecution(ctr.Name); err == nil {
		<-e.exited
	}
}

func (s *supervisor) awaitOneOffs(ctx context.Context) {
	for s.oneOffs.Load() > 0 && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
}

// shutDown kills the one-offs, and writes all data to the disks. All containers must have exited.
func (s *supervisor) shutDown() {
	if s.oneOffs.Load() > 0 {
		const allOthers = -1
		_ = unix.Kill(allOthers, unix.SIGKILL) // fails if none is left

		// A one-off stays while its client does not read.
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		s.awaitOneOffs(ctx)
	}

	unix.Sync()
	if s.guest != nil {
		s.guest.CloseVolumes()
	}
}

// stopAfterDependents takes the container's part in the stop of the VM.
func (e *execution) stopAfterDependents() {
	s := e.supervisor
	for _, other := range s.containers {
		if slices.Contains(other.Needs, e.container.Name) {
			s.awaitExit(other)
		}
	}
	if s.stop.expired.Err() != nil {
		return // which kills the container
	}

	// A program that ignores its signal must leave a part of the host's time to each container that waits for it.
	if s.hasRequestedGrace.Load() && e.container.Depth > 0 {
		e.stop.shortenGrace(s.stop.timeLeft() / time.Duration(e.container.Depth+1))
		return
	}

	e.stop.request()
	time.AfterFunc(e.container.StopGrace, func() {
		if !s.hasRequestedGrace.Load() {
			e.stop.expire()
		}
	})
}

// handlerPoll is how often stopProgram checks whether the program has a handler for its stop signal.
const handlerPoll = 200 * time.Millisecond

// stopProgram sends the stop signal, and SIGKILL when the grace period has expired. A signal fails only if the
// program has exited.
func stopProgram(expired context.Context, process *os.Process, signalName string) {
	context.AfterFunc(expired, func() { _ = process.Kill() })
	if expired.Err() != nil {
		return
	}
	go unix.Sync()

	stopSignal := cmp.Or(abi.ParseSignal(signalName), syscall.SIGTERM)
	if !handles(process, stopSignal) {
		// Either the program is in sigwait, and gets this signal. Or it is still starting: then the kernel drops
		// the signal, which is repeated when the program has a handler.
		_ = process.Signal(stopSignal)
		time.Sleep(handlerPoll)
		for expired.Err() == nil && !handles(process, stopSignal) {
			time.Sleep(handlerPoll)
		}
	}
	_ = process.Signal(stopSignal)
}

// handles reports whether a process catches or blocks a signal.
func handles(process *os.Process, sig syscall.Signal) bool {
	status := procfile.ReadTable(fmt.Sprintf("/proc/%d/status", process.Pid)) // a process that has exited handles nothing
	for _, name := range []string{"SigCgt", "SigBlk"} {
		// The value is a hexadecimal mask whose lowest bit is signal 1; see proc_pid_status(5).
		mask, _ := strconv.ParseUint(status.Word(name, 0), 16, 64)
		if mask&(1<<(sig-1)) != 0 {
			return true
		}
	}
	return false
}
