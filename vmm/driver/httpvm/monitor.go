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
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// API is the requests of one hypervisor, for one instance.
type API interface {
	// QueryState returns the guest's state.
	QueryState(context.Context) (driver.State, error)
	// Pause and Resume fail if the guest has that state already.
	Pause(context.Context) error
	Resume(context.Context) error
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

// Monitor watches a hypervisor with an HTTP API. The API has no events, so the monitor polls:
// quickly until the guest runs, then slowly.
type Monitor struct {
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
	_ driver.Monitor     = (*Monitor)(nil)
	_ driver.Saver       = (*Monitor)(nil)
	_ driver.Ballooner   = (*Monitor)(nil)
	_ driver.DiskCounter = (*Monitor)(nil)
)

// LogFile is the hypervisor's own log, in a VM's run directory.
const LogFile = "vmm.log"

const (
	// Timeout limits one request.
	Timeout = 2 * time.Second

	fastPoll  = 50 * time.Millisecond // while the guest's state is unknown, or the guest is expected
	slowPoll  = 500 * time.Millisecond
	startPoll = 20 * time.Millisecond // for a request that waits for the hypervisor to start
)

// Open returns a monitor for the hypervisor with a name, and starts to poll it.
func Open(name string, dir driver.Dir, api API, onState func(driver.State)) *Monitor {
	ctx, cancel := context.WithCancel(context.Background())
	mon := &Monitor{name: name, dir: dir, api: api, cancel: cancel, done: make(chan struct{})}
	go mon.pollLoop(ctx, onState)
	return mon
}

func (mon *Monitor) pollLoop(ctx context.Context, onState func(driver.State)) {
	defer close(mon.done)
	for {
		if poller, ok := mon.api.(Poller); ok {
			poller.Poll(ctx)
		}
		if mon.mustPressAgain() {
			_ = mon.pressButton(ctx) // the first press has been reported
		}

		delay := mon.pollState(ctx, onState)
		if !ctxtime.Sleep(ctx, delay) {
			return
		}
	}
}

// mustPressAgain reports whether it is time to repeat a press of the power button, which a booting guest may have
// missed.
func (mon *Monitor) mustPressAgain() bool {
	lastPress := mon.pressed.Load()
	return lastPress != nil && time.Since(*lastPress) > driver.ButtonRetry
}

// pollState reports the guest's state if it has changed, and returns the delay until the next poll.
func (mon *Monitor) pollState(ctx context.Context, onState func(driver.State)) time.Duration {
	mon.stateMu.Lock()
	defer mon.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	state, err := mon.api.QueryState(ctx)
	hasGuest := err == nil && state != driver.NotRunning
	if hasGuest && state != mon.lastState {
		mon.lastState = state
		onState(state)
	}

	if mon.lastState == driver.NotRunning || mon.lastState == driver.Waiting {
		return fastPoll
	}
	return slowPoll
}

// changeState makes the guest driver.Paused or driver.Running. The state is checked first, because hypervisors
// reject a redundant request.
func (mon *Monitor) changeState(ctx context.Context, want driver.State) error {
	mon.stateMu.Lock()
	defer mon.stateMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	state, err := mon.api.QueryState(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", mon.name, err)
	}
	if state != driver.Running && state != driver.Paused {
		return fmt.Errorf("the guest of %s is not running", mon.name)
	}

	mon.lastState = driver.NotRunning // makes the next poll report the state
	if want == driver.Running {
		if state == driver.Paused {
			return mon.api.Resume(ctx)
		}
		return nil
	}

	if state != driver.Paused {
		if err := mon.api.Pause(ctx); err != nil {
			return err
		}
	}
	mon.lastState = driver.Paused // the caller reports this pause
	return nil
}

// Pause stops the guest's vCPUs through the hypervisor's HTTP API.
func (mon *Monitor) Pause(ctx context.Context) error { return mon.changeState(ctx, driver.Paused) }

// Resume continues a paused guest through the hypervisor's HTTP API.
func (mon *Monitor) Resume(ctx context.Context) error { return mon.changeState(ctx, driver.Running) }

// RequestStop presses the guest's power button through the HTTP API. It first waits for a hypervisor that is
// starting, and resumes a paused guest.
func (mon *Monitor) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	mon.pressed.Store(new(time.Now())) // pollLoop presses for a hypervisor that starts too late for this call

	state, err := mon.waitForGuest(ctx)
	if err != nil {
		return err
	}
	if state == driver.Paused {
		if err := mon.api.Resume(ctx); err != nil {
			return err
		}
	}
	return mon.pressButton(ctx)
}

// waitForGuest returns the guest's state as soon as the guest is running or paused.
func (mon *Monitor) waitForGuest(ctx context.Context) (driver.State, error) {
	for {
		state, err := mon.api.QueryState(ctx)
		if err != nil && !IsNotListening(err) {
			return driver.NotRunning, fmt.Errorf("%s: %w", mon.name, err)
		}
		hasGuest := state == driver.Running || state == driver.Paused
		if err == nil && hasGuest {
			return state, nil
		}

		if !ctxtime.Sleep(ctx, startPoll) { // the hypervisor may still be starting
			return driver.NotRunning, fmt.Errorf("%s does not respond on its socket, or has no guest yet", mon.name)
		}
	}
}

func (mon *Monitor) pressButton(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	mon.pressed.Store(new(time.Now()))
	return mon.api.PressButton(ctx)
}

var errNoDiskCounters = errors.New("the hypervisor does not report what its guest reads and writes")

// DiskCounters returns how much the guest has read from and written to its disks, if the hypervisor's HTTP
// API counts that.
func (mon *Monitor) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	counter, ok := mon.api.(driver.DiskCounter)
	if !ok {
		return 0, 0, errNoDiskCounters
	}
	return counter.DiskCounters(ctx)
}

// ClassifyExit explains why the hypervisor has ended, from its exit status and the end of the console.
func (mon *Monitor) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	console := mon.dir.ConsoleTail()
	if exit := driver.StepFailure(e, console); exit != nil {
		return exit
	}
	if e.Signal != 0 {
		return &vmm.Exit{
			Code:    driver.SignalCode(e.Signal),
			Reason:  vocab.Crashed,
			Message: mon.name + " was ended by a signal. " + driver.Excerpt(console),
		}
	}
	return mon.api.ExplainExit(e, ready, console)
}

// Close stops watching the hypervisor's HTTP API. The guest continues to run.
func (mon *Monitor) Close() {
	mon.cancel()
	<-mon.done
}

// SetGuestMemory sizes the balloon through the HTTP API, so that the guest has keep MiB of the memory that it
// booted with.
func (mon *Monitor) SetGuestMemory(ctx context.Context, keep, boot uint64) error {
	return mon.api.SetBalloon(ctx, boot-keep)
}

// GuestMemory returns the MiB that the balloon leaves to the guest, according to the HTTP API.
func (mon *Monitor) GuestMemory(ctx context.Context, boot uint64) (uint64, error) {
	taken, err := mon.api.BalloonSize(ctx, boot)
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
