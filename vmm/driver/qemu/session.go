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

// The delay between two attempts to connect. It grows slowly, because a start waits for the connection.
const (
	firstConnectDelay = 4 * time.Millisecond
	reconnectDelay    = 10 * time.Millisecond
	maxConnectDelay   = time.Second
)

// connectLoop serves a QMP connection, and reconnects with backoff until ctx ends.
func (s *Session) connectLoop(ctx context.Context) {
	defer close(s.done)

	delay := firstConnectDelay
	for {
		if c, err := s.dialQMP(ctx); err == nil {
			s.serveConn(ctx, c)
			delay = reconnectDelay
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
		delay = min(delay+delay/16, maxConnectDelay)
	}
}

func (s *Session) dialQMP(ctx context.Context) (*qmp.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := driver.DialHypervisor(ctx, filepath.Join(s.dir.Run, driver.QMPSocket))
	if err != nil {
		return nil, err
	}
	return qmp.NewClient(ctx, conn, s.handleEvent)
}

// serveConn handles one QMP connection until it ends. The method first cleans up after an earlier daemon.
func (s *Session) serveConn(ctx context.Context, c *qmp.Client) {
	defer c.Close()
	s.setClient(c)
	defer s.setClient(nil)

	if err := s.cancelOrphanedMigration(ctx, c); err != nil {
		return // the next connection tries again
	}
	s.removeOrphanedCapture(ctx, c)

	s.watchGuest(ctx, c)
}

// statePoll is the interval at which a session queries the state until QEMU has a guest.
const statePoll = 50 * time.Millisecond

// watchGuest reports the guest's state, repeats the power button, and runs the periodic checks. The method returns
// when ctx or the connection ends, or when a query of the state fails.
func (s *Session) watchGuest(ctx context.Context, c *qmp.Client) {
	poll := time.NewTicker(statePoll)
	defer poll.Stop()
	tick := time.NewTicker(sessionTick)
	defer tick.Stop()
	var nextPress <-chan time.Time

	s.sparseBytes = s.measureSparseDisks()
	boot := bootWatch{session: s}
	hasGuest := false
	mustQuery := true

	for {
		if mustQuery {
			state, err := s.reportState(ctx, c)
			if err != nil {
				return
			}

			// Polling continues while QEMU waits for a guest, because the arrival causes no event.
			guestExists := state != driver.NotRunning && state != driver.Waiting
			if guestExists && !hasGuest {
				hasGuest = true
				poll.Stop()
				boot.armIfBooting(state)
			}
			mustQuery = false
		}

		select {
		case <-ctx.Done():
			return
		case <-c.Done():
			return
		case <-poll.C:
			mustQuery = true
		case <-s.stateChanged:
			mustQuery = true
		case <-s.pressed:
			nextPress = time.After(driver.ButtonRetry)
		case <-nextPress:
			s.pressButtonAgain(ctx, c)
		case <-tick.C:
			s.removeOrphanedCapture(ctx, c)
			s.guardSpace(ctx, c)
			s.resumeIfSpace(ctx, c)
			boot.resetIfStuck(ctx, c)
			mustQuery = !hasGuest
		}
	}
}

func (s *Session) setClient(c *qmp.Client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.client = c
}

// currentClient returns the QMP connection, or nil if there is none.
func (s *Session) currentClient() *qmp.Client {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.client
}

func (s *Session) handleEvent(event qmp.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch event.Name {
	case qmp.EventShutdown:
		_ = json.Unmarshal(event.Data, &s.shutdown) // an invalid event leaves the reason unknown
	case qmp.EventStop:
		trySignal(s.stateChanged)
	case qmp.EventResume:
		s.shortage = nil
		trySignal(s.stateChanged)
	case qmp.EventMigration:
		trySignal(s.stateChanged)
		trySignal(s.migrationChanged)
	case qmp.EventGuestPanicked:
		s.panicked = true
	case qmp.EventBlockIOError:
		s.handleIOError(event)
	}
	s.log.Debug("QEMU event", "event", event.Name, "data", string(event.Data), "dir", s.dir.Run)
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

// askQMP is like withQMP for a method of qmp.Client that has a result.
func askQMP[T any](ctx context.Context, s *Session, query func(*qmp.Client, context.Context) (T, error)) (T, error) {
	var result T
	err := s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) (err error) {
		result, err = query(c, ctx)
		return err
	})
	return result, err
}

// waitForClient returns the QMP connection, or errNoQMP if ctx ends first.
func (s *Session) waitForClient(ctx context.Context) (*qmp.Client, error) {
	for {
		if c := s.currentClient(); c != nil {
			return c, nil
		}

		select { // QEMU may still be starting
		case <-ctx.Done():
			return nil, errNoQMP
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// DiskCounters returns the bytes that the guest has read and written, without waiting for a
// connection.
func (s *Session) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	c := s.currentClient()
	if c == nil {
		return 0, 0, errNoQMP
	}

	var devices []struct {
		Stats struct {
			Read    uint64 `json:"rd_bytes"`
			Written uint64 `json:"wr_bytes"`
		} `json:"stats"`
	}
	if err := c.Execute(ctx, "query-blockstats", nil, &devices); err != nil {
		return 0, 0, err
	}

	for _, device := range devices {
		read += device.Stats.Read
		written += device.Stats.Written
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
	return s.withQMP(ctx, s.resumeIfAllowed)
}

// Close stops watching QEMU. The guest continues to run.
func (s *Session) Close() {
	s.cancel()
	<-s.done
}

// ResumeIfPaused resumes the guest if it is paused. A QEMU that does not respond yet is not paused.
func (s *Session) ResumeIfPaused(ctx context.Context) error {
	err := s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		state, err := control{c}.QueryState(ctx)
		if err != nil {
			return err
		}
		if !isPaused(state) {
			return nil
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

// reportState returns the guest's state, and passes it to onState unless it is driver.NotRunning.
func (s *Session) reportState(ctx context.Context, c *qmp.Client) (driver.State, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()

	state, err := s.queryState(ctx, c)
	if err != nil {
		return driver.NotRunning, err
	}
	if state != driver.NotRunning {
		s.onState(state)
	}
	return state, nil
}

// queryState returns the guest's state. After an internal error of KVM, it also makes QEMU quit.
func (s *Session) queryState(ctx context.Context, c *qmp.Client) (driver.State, error) {
	status, err := c.Status(ctx)
	if err != nil {
		return driver.NotRunning, err
	}

	switch status {
	case qmp.StatusInMigrate:
		return driver.Waiting, nil

	case qmp.StatusInternalError: // KVM can't continue the guest, and QEMU would never exit
		s.mu.Lock()
		s.kvmFailed = true
		s.mu.Unlock()
		return driver.NotRunning, c.Quit(ctx)

	case qmp.StatusIOError:
		return s.noteDiskFull(), nil

	case qmp.StatusPaused:
		if s.isPausedByGuard() {
			return s.noteDiskFull(), nil
		}
		return driver.Paused, nil

	case qmp.StatusPostMigrate:
		// A paused guest is also in postmigrate after a failed migration.
		migration, err := c.Migration(ctx)
		if err != nil {
			return driver.NotRunning, err
		}
		if migration.Status == qmp.MigrationCompleted {
			return driver.MigratedOut, nil
		}
		return driver.Paused, nil
	}
	return guestStates[status], nil
}
