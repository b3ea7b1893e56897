package qemu

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage"
)

// Session keeps a QMP connection to one running QEMU.
type Session struct {
	q                *Driver
	place            driver.Dir
	relativeSockets  bool // QEMU can reach sockets only in its working directory
	onState          func(driver.State)
	cancel           context.CancelFunc
	done             chan struct{} // closed when connectLoop has returned
	stateChanged     chan struct{} // the guest's state must be queried again
	migrationChanged chan struct{} // the migration's status has changed
	pressed          chan struct{} // the power button was pressed while the guest may be booting

	layerBytes int64 // as last measured; used only in serveConn's goroutine

	resumeMu sync.Mutex // held while resuming; guards offered
	offered  bool       // the guest may have left for another host

	mu           sync.Mutex
	sending      bool // this daemon is driving a migration
	client       *qmp.Client
	shutdown     qmp.Shutdown // the last SHUTDOWN event
	panicked     bool
	kvmFailed    bool // KVM could not continue the guest
	diskFull     bool // QEMU paused the guest: the host's disk had no space for a write
	pauseOrdered bool // Pause was ordered, so free space doesn't resume the guest
	stopping     bool // the guest was asked to shut down
	// shortage is why guardLayer has paused the guest; nil once the guest runs again.
	shortage *logv1.DiskShortage
}

// SessionTick is the interval of a session's periodic checks, such as whether a guest can resume
// after a full disk.
var SessionTick = 5 * time.Second

// enoughSpace is the free disk space, in bytes, that a guest needs to continue. With less,
// its next writes would pause it again at once, and each time is an event.
const enoughSpace = 16 << 20

func (s *Session) hasSpace() bool {
	if s.shortage != nil {
		return storage.MeasureShortage(s.place.State, s.shortage) == nil
	}
	var st unix.Statfs_t
	dir := cmp.Or(s.place.State, s.place.Run)
	return unix.Statfs(dir, &st) != nil || st.Bavail*uint64(st.Bsize) >= enoughSpace
}

var ErrNoQMP = errors.New("QEMU does not respond on its QMP socket")

// connectLoop serves a QMP connection, and reconnects with backoff until ctx ends.
func (s *Session) connectLoop(ctx context.Context) {
	defer close(s.done)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		if c, err := s.dialQMP(ctx); err == nil {
			s.serveConn(ctx, c)
			pause = 10 * time.Millisecond
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

func (s *Session) dialQMP(ctx context.Context) (*qmp.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
	defer cancel()
	c, err := driver.DialHypervisor(ctx, filepath.Join(s.place.Run, driver.QMPSocket))
	if err != nil {
		return nil, err
	}
	return qmp.Talk(ctx, c, s.handleEvent)
}

// serveConn handles one QMP connection until it ends. The loop reports the guest's state, repeats
// the power button, and runs the periodic disk and boot checks.
func (s *Session) serveConn(ctx context.Context, c *qmp.Client) {
	defer c.Close()
	s.mu.Lock()
	s.client = c
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		s.client = nil
		s.mu.Unlock()
	}()
	if s.cancelOrphanedMove(ctx, c) != nil {
		return
	}
	look := time.NewTicker(50 * time.Millisecond) // until the guest was seen to run
	defer look.Stop()
	tick := time.NewTicker(SessionTick)
	defer tick.Stop()
	var press <-chan time.Time
	s.layerBytes = s.measureLayer()
	boot := bootWatch{s: s}
	for ask, known := true, false; ; {
		if ask {
			ctx, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
			state, err := s.queryState(ctx, c)
			cancel()
			if err != nil {
				return
			}
			if state != driver.NotYet {
				s.onState(state)
			}
			if !known && state != driver.NotYet {
				boot.armIfBooting(state)
			}
			// Keep polling while QEMU waits for a guest, because the arrival causes no event.
			if known = known || state != driver.NotYet && state != driver.Waiting; known {
				look.Stop()
			}
		}
		ask = true
		select {
		case <-ctx.Done():
			return
		case <-c.Gone():
			return
		case <-look.C:
		case <-s.stateChanged:
		case <-s.pressed:
			press = time.After(buttonRetry)
			ask = false
		case <-press:
			pressing, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
			_ = s.pressButton(pressing, c) // a failed press is also repeated
			cancel()
			ask = false
		case <-tick.C:
			s.guardLayer(ctx, c)
			s.resumeIfSpace(ctx, c)
			boot.resetIfStuck(ctx, c)
			ask = !known
		}
	}
}

// resumeIfSpace resumes a guest that was paused by a full disk, once there is space. QEMU retries
// the failed write, so no data is lost.
func (s *Session) resumeIfSpace(ctx context.Context, c *qmp.Client) {
	s.mu.Lock()
	again := s.diskFull && !s.pauseOrdered && s.hasSpace()
	s.diskFull = s.diskFull && !again
	s.mu.Unlock()
	if again {
		ask, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
		_ = s.ResumeIfAllowed(ask, c) // the next event shows the result
		cancel()
	}
}

func (s *Session) handleEvent(e qmp.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch e.Name {
	case "SHUTDOWN":
		_ = json.Unmarshal(e.Data, &s.shutdown) // an invalid event leaves the reason unknown
	case "STOP":
		trySignal(s.stateChanged)
	case "RESUME":
		s.shortage = nil
		trySignal(s.stateChanged)
	case "MIGRATION":
		trySignal(s.stateChanged)
		trySignal(s.migrationChanged)
	case "GUEST_PANICKED":
		s.panicked = true
	case "BLOCK_IO_ERROR":
		var d struct {
			NoSpace bool   `json:"nospace"`
			Action  string `json:"action"`
		}
		_ = json.Unmarshal(e.Data, &d)
		if d.NoSpace && d.Action == "stop" && !s.diskFull { // each pending write has an event
			s.diskFull = true
			trySignal(s.stateChanged)
			s.q.Warn("a VM is paused, because the host's disk is full; it resumes when there is free space", "dir", s.place.State)
		}
	}
	s.q.Log("QEMU event", "event", e.Name, "data", string(e.Data), "dir", s.place.Run)
}

// trySignal sends on c, unless a signal is already pending.
func trySignal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// WithQMP calls do with the QMP connection. The wait for a connection and the call share qmpTimeout.
func (s *Session) WithQMP(ctx context.Context, do func(context.Context, *qmp.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
	defer cancel()
	c, err := s.waitForClient(ctx)
	if err != nil {
		return err
	}
	return do(ctx, c)
}

// waitForClient returns the QMP connection, or errNoQMP if ctx ends first.
func (s *Session) waitForClient(ctx context.Context) (*qmp.Client, error) {
	for {
		s.mu.Lock()
		c := s.client
		s.mu.Unlock()
		if c != nil {
			return c, nil
		}
		select { // QEMU may still be starting
		case <-ctx.Done():
			return nil, ErrNoQMP
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (s *Session) RequestStop(ctx context.Context, _ *shims.Shim) error {
	s.mu.Lock()
	s.stopping = true
	s.mu.Unlock()
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		if state, err := (Control{c}).QueryState(ctx); err == nil && (state == driver.Paused || state == driver.OutOfSpace) {
			if err := s.ResumeIfAllowed(ctx, c); err != nil {
				return err
			}
		}
		return s.pressButton(ctx, c)
	})
}

// DiskCounters returns the bytes that the guest has read and written, without waiting for a
// connection.
func (s *Session) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	s.mu.Lock()
	c := s.client
	s.mu.Unlock()
	if c == nil {
		return 0, 0, ErrNoQMP
	}
	var all []struct {
		Stats struct {
			Read    uint64 `json:"rd_bytes"`
			Written uint64 `json:"wr_bytes"`
		} `json:"stats"`
	}
	if err := c.Execute(ctx, "query-blockstats", nil, &all); err != nil {
		return 0, 0, err
	}
	for _, d := range all {
		read, written = read+d.Stats.Read, written+d.Stats.Written
	}
	return read, written, nil
}

func (s *Session) Pause(ctx context.Context) error {
	s.setPauseOrdered(true)
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return Control{c}.Pause(ctx) })
}

func (s *Session) setPauseOrdered(held bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pauseOrdered = held
}

func (s *Session) Resume(ctx context.Context) error {
	s.setPauseOrdered(false)
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return s.ResumeIfAllowed(ctx, c) })
}

// ClassifyExit waits for the last QMP events, and interprets QEMU's exit. QEMU exits with 0 after a
// power-off, reboot or panic, so the events must distinguish them. If no daemon received the events,
// the end of the console log is used.
func (s *Session) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	s.mu.Lock()
	c := s.client
	s.mu.Unlock()
	if c != nil {
		select {
		case <-c.Gone():
		case <-time.After(time.Second):
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	words := s.q.logTail(s.place)
	said, _ := console.Tail(s.place.Console, 8<<10)
	last := said
	if i := strings.LastIndex(string(said), "--- attempt "); i >= 0 {
		last = said[i:]
	}
	panicLine := driver.LineWith(string(last), "Kernel panic")
	if end := driver.StepFailure(e, s.q.readLog(s.place)); end != nil {
		return end
	}
	switch {
	case s.kvmFailed:
		return BrokenExit()
	case e.Signal != 0:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: driver.Crashed, Message: "QEMU was ended by a signal. " + words}
	case e.Code != 0 && (!ready || e.Code == 1 && words != ""):
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.BootFailed, Message: fmt.Sprintf("QEMU ended with exit code %d: %s", e.Code, words)}
	case s.panicked || panicLine != "" && (s.shutdown.Reason == "guest-reset" || s.shutdown.Reason == ""):
		return &vmm.Exit{Code: 1, Reason: driver.Panicked, Message: "the guest's kernel panicked: " + driver.LastLines(panicLine, 1, 300)}
	case s.shutdown.Reason == "guest-reset", s.shutdown.Reason == "" && e.Code == 0 && driver.ShowsReboot(string(last)):
		return &vmm.Exit{Reason: driver.Rebooted, Message: "the guest rebooted"}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.Exited, Message: fmt.Sprintf("the guest ended with exit code %d", e.Code)}
	}
	return cmp.Or(programExit(s.place), &vmm.Exit{Reason: driver.Exited, Message: "the guest powered off"})
}

// BrokenExit returns the exit of a guest that KVM could not continue.
func BrokenExit() *vmm.Exit {
	return &vmm.Exit{Code: 1, Reason: driver.Crashed, Message: "KVM could not continue the guest (internal error)"}
}

func (s *Session) Close() {
	s.cancel()
	<-s.done
}

// HasKVMFailed reports whether KVM could not continue the guest.
func (s *Session) HasKVMFailed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.kvmFailed
}
