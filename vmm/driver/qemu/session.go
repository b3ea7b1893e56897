package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// Session keeps a QMP connection to one running QEMU.
type Session struct {
	log              *slog.Logger
	kvm              bool // false also if that is unknown
	dir              driver.Dir
	relativeSockets  bool // QEMU can reach sockets only in its working directory
	onState          func(driver.State)
	cancel           context.CancelFunc
	done             chan struct{} // closed when connectLoop has returned
	stateChanged     chan struct{} // the guest's state must be queried again
	migrationChanged chan struct{} // the migration's status has changed
	pressed          chan struct{} // the power button was pressed while the guest may be booting

	sparseBytes int64 // as last measured; used only in serveConn's goroutine

	captures captureSlot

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
	// shortage is why guardSpace has paused the guest; nil once the guest runs again.
	shortage *logv1.DiskShortage
}

var (
	_ driver.Session     = (*Session)(nil)
	_ driver.Saver       = (*Session)(nil)
	_ driver.Ballooner   = (*Session)(nil)
	_ driver.DiskCounter = (*Session)(nil)
	_ migrate.Migrator   = (*Session)(nil)
	_ migrate.Target     = (*Session)(nil)
)

// Attach monitors a QEMU that another driver has started, with sockets in its working directory.
func Attach(dir driver.Dir, log *slog.Logger, onState func(driver.State)) *Session {
	return openSession(&Session{dir: dir, log: log, relativeSockets: true, onState: onState})
}

// openSession completes s, and connects in the background.
func openSession(s *Session) *Session {
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	s.done = make(chan struct{})
	s.stateChanged = make(chan struct{}, 1)
	s.migrationChanged = make(chan struct{}, 1)
	s.pressed = make(chan struct{}, 1)
	go s.connectLoop(ctx)
	return s
}

// qmpTimeout limits one QMP command.
const qmpTimeout = 3 * time.Second

// sessionTick is the interval of a session's periodic checks, such as whether a guest can resume
// after a full disk.
var sessionTick = 5 * time.Second

var errNoQMP = errors.New("QEMU does not respond on its QMP socket")

// connectLoop serves a QMP connection, and reconnects with backoff until ctx ends.
func (s *Session) connectLoop(ctx context.Context) {
	defer close(s.done)
	for pause := 4 * time.Millisecond; ; pause = min(pause+pause/16, time.Second) {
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
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	c, err := driver.DialHypervisor(ctx, filepath.Join(s.dir.Run, driver.QMPSocket))
	if err != nil {
		return nil, err
	}
	return qmp.NewClient(ctx, c, s.handleEvent)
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
	if s.cancelOrphanedMigration(ctx, c) != nil {
		return
	}
	s.removeOrphanedCapture(ctx, c)
	poll := time.NewTicker(50 * time.Millisecond) // until the guest was seen to run
	defer poll.Stop()
	tick := time.NewTicker(sessionTick)
	defer tick.Stop()
	var press <-chan time.Time
	s.sparseBytes = s.measureSparseDisks()
	boot := bootWatch{s: s}
	for query, known := true, false; ; {
		if query {
			ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
			state, err := s.queryState(ctx, c)
			cancel()
			if err != nil {
				return
			}
			if state != driver.NotRunning {
				s.onState(state)
			}
			if !known && state != driver.NotRunning {
				boot.armIfBooting(state)
			}
			// Keep polling while QEMU waits for a guest, because the arrival causes no event.
			if known = known || state != driver.NotRunning && state != driver.Waiting; known {
				poll.Stop()
			}
		}
		query = true
		select {
		case <-ctx.Done():
			return
		case <-c.Done():
			return
		case <-poll.C:
		case <-s.stateChanged:
		case <-s.pressed:
			press = time.After(driver.ButtonRetry)
			query = false
		case <-press:
			pressing, cancel := context.WithTimeout(ctx, qmpTimeout)
			_ = s.pressButton(pressing, c) // a failed press is also repeated
			cancel()
			query = false
		case <-tick.C:
			s.removeOrphanedCapture(ctx, c)
			s.guardSpace(ctx, c)
			s.resumeIfSpace(ctx, c)
			boot.resetIfStuck(ctx, c)
			query = !known
		}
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
			s.log.Warn("a VM is paused, because the host's disk is full; it resumes when there is free space", "dir", s.dir.State)
		}
	}
	s.log.Debug("QEMU event", "event", e.Name, "data", string(e.Data), "dir", s.dir.Run)
}

// trySignal sends on c, unless a signal is already pending.
func trySignal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// withQMP calls do with the QMP connection. The wait for a connection and the call share qmpTimeout.
func (s *Session) withQMP(ctx context.Context, do func(context.Context, *qmp.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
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
			return nil, errNoQMP
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// RequestStop presses the guest's power button through QMP. It first resumes a paused guest, which could not react.
func (s *Session) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	s.mu.Lock()
	s.stopping = true
	s.mu.Unlock()
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		if state, err := (control{c}).QueryState(ctx); err == nil && isPaused(state) {
			if err := s.resumeIfAllowed(ctx, c); err != nil {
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
		return 0, 0, errNoQMP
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
		read = read + d.Stats.Read
		written = written + d.Stats.Written
	}
	return read, written, nil
}

// Pause stops the guest's vCPUs through QMP, and records that the pause was ordered.
func (s *Session) Pause(ctx context.Context) error {
	s.setPauseOrdered(true)
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return control{c}.Pause(ctx) })
}

func (s *Session) setPauseOrdered(ordered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pauseOrdered = ordered
}

// Resume continues a paused guest through QMP, unless a migration forbids that.
func (s *Session) Resume(ctx context.Context) error {
	s.setPauseOrdered(false)
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return s.resumeIfAllowed(ctx, c) })
}

// Close stops watching QEMU. The guest continues to run.
func (s *Session) Close() {
	s.cancel()
	<-s.done
}

// ResumeIfPaused resumes the guest if it is paused. A QEMU that does not respond yet is not paused.
func (s *Session) ResumeIfPaused(ctx context.Context) error {
	err := s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		if state, err := (control{c}).QueryState(ctx); err != nil || !isPaused(state) {
			return err
		}
		return s.resumeIfAllowed(ctx, c)
	})
	if errors.Is(err, errNoQMP) {
		return nil
	}
	return err
}

func isPaused(s driver.State) bool { return s == driver.Paused || s == driver.OutOfSpace }

// Execute runs a QMP command without arguments, and decodes its response into result.
func (s *Session) Execute(ctx context.Context, command string, result any) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Execute(ctx, command, nil, result) })
}

// queryState returns the guest's state. After an internal error of KVM, it also makes QEMU quit.
func (s *Session) queryState(ctx context.Context, c *qmp.Client) (driver.State, error) {
	status, err := c.Status(ctx)
	s.mu.Lock()
	lacksSpace := s.shortage != nil
	s.mu.Unlock()
	switch {
	case err != nil:
		return driver.NotRunning, err
	case status == "inmigrate":
		return driver.Waiting, nil
	case status == "internal-error": // KVM can't continue the guest, and QEMU would never exit
		s.mu.Lock()
		s.kvmFailed = true
		s.mu.Unlock()
		return driver.NotRunning, c.Execute(ctx, "quit", nil, nil)
	case status == "io-error", status == "paused" && lacksSpace:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.diskFull = true
		if s.pauseOrdered {
			return driver.Paused, nil
		}
		return driver.OutOfSpace, nil
	case status != "postmigrate":
		return guestStates[status], nil
	}
	// A paused guest is also in postmigrate after a failed migration.
	m, err := c.Migration(ctx)
	if err != nil {
		return driver.NotRunning, err
	}
	if m.Status == qmp.MigrationCompleted {
		return driver.MigratedOut, nil
	}
	return driver.Paused, nil
}
