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
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

// Monitor keeps a QMP connection to one running QEMU.
type Monitor struct {
	log              *slog.Logger
	kvm              bool // false also if that is unknown
	dir              driver.Dir
	onState          func(driver.State)
	cancel           context.CancelFunc
	done             chan struct{} // closed when connectLoop has returned
	stateChanged     chan struct{} // the guest's state must be queried again
	migrationChanged chan struct{} // the migration's status has changed
	pressed          chan struct{} // the power button must be pressed again soon

	sparseBytes int64 // as last measured; used only in serveConn's goroutine

	captures captureSlot

	resumeMu sync.Mutex // held while resuming; guards offered
	offered  bool       // the guest may have left for another host

	mu             sync.Mutex
	sending        bool // this daemon is driving a migration
	client         *qmp.Client
	shutdown       qmp.Shutdown // the last SHUTDOWN event
	panicked       bool
	kvmFailed      bool // KVM could not continue the guest
	diskFull       bool // QEMU paused the guest: the host's disk had no space for a write
	pauseRequested bool // Pause was requested, so free space doesn't resume the guest
	stopping       bool // the guest was asked to shut down
	// shortage is why guardSpace has paused the guest; nil once the guest runs again.
	shortage *logv1.DiskShortage
}

var (
	_ driver.Monitor      = (*Monitor)(nil)
	_ migrate.DriveLister = (*Monitor)(nil)
	_ driver.Saver        = (*Monitor)(nil)
	_ driver.Ballooner    = (*Monitor)(nil)
	_ driver.DiskCounter  = (*Monitor)(nil)
	_ migrate.Migrator    = (*Monitor)(nil)
	_ migrate.Listener    = (*Monitor)(nil)
	_ migrate.Target      = (*Monitor)(nil)
)

// openMonitor completes mon, and connects in the background.
func openMonitor(mon *Monitor) *Monitor {
	ctx, cancel := context.WithCancel(context.Background())
	mon.cancel = cancel
	mon.done = make(chan struct{})
	mon.stateChanged = make(chan struct{}, 1)
	mon.migrationChanged = make(chan struct{}, 1)
	mon.pressed = make(chan struct{}, 1)
	go mon.connectLoop(ctx)
	return mon
}

// qmpTimeout limits one QMP command.
const qmpTimeout = 3 * time.Second

// monitorTick is the interval of a monitor's periodic checks, such as whether a guest can resume
// after a full disk.
var monitorTick = 5 * time.Second

var errNoQMP = errors.New("QEMU does not respond on its QMP socket")

// The delay between two attempts to connect. It grows slowly, because a start waits for the connection.
const (
	firstConnectDelay = 4 * time.Millisecond
	reconnectDelay    = 10 * time.Millisecond
	maxConnectDelay   = time.Second
)

// connectLoop serves a QMP connection, and reconnects with backoff until ctx ends.
func (mon *Monitor) connectLoop(ctx context.Context) {
	defer close(mon.done)

	delay := firstConnectDelay
	for {
		if c, err := mon.dialQMP(ctx); err == nil {
			mon.serveConn(ctx, c)
			delay = reconnectDelay
		}

		if !ctxtime.Sleep(ctx, delay) {
			return
		}
		delay = min(delay+delay/16, maxConnectDelay)
	}
}

func (mon *Monitor) dialQMP(ctx context.Context) (*qmp.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := driver.DialHypervisor(ctx, filepath.Join(mon.dir.Run, driver.QMPSocket))
	if err != nil {
		return nil, err
	}
	return qmp.NewClient(ctx, conn, mon.handleEvent)
}

// serveConn handles one QMP connection until it ends. The method first cleans up after an earlier daemon.
func (mon *Monitor) serveConn(ctx context.Context, c *qmp.Client) {
	defer c.Close()
	mon.setClient(c)
	defer mon.setClient(nil)

	if err := mon.cancelOrphanedMigration(ctx, c); err != nil {
		return // the next connection tries again
	}
	mon.removeOrphanedCapture(ctx, c)

	mon.watchGuest(ctx, c)
}

// statePoll is the interval at which a monitor queries the state until QEMU has a guest.
const statePoll = 50 * time.Millisecond

// watchGuest reports the guest's state, repeats the power button, and runs the periodic checks. The method returns
// when ctx or the connection ends, or when a query of the state fails.
func (mon *Monitor) watchGuest(ctx context.Context, c *qmp.Client) {
	poll := time.NewTicker(statePoll)
	defer poll.Stop()
	tick := time.NewTicker(monitorTick)
	defer tick.Stop()
	var nextPress <-chan time.Time
	if mon.isStopping() { // since before this connection
		trySignal(mon.pressed)
	}

	mon.sparseBytes = mon.measureSparseDisks()
	boot := bootWatch{monitor: mon}
	hasGuest := false
	mustQuery := true

	for {
		if mustQuery {
			state, err := mon.reportState(ctx, c)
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
		case <-mon.stateChanged:
			mustQuery = true
		case <-mon.pressed:
			nextPress = time.After(driver.ButtonRetry)
		case <-nextPress:
			mon.pressButtonAgain(ctx, c)
		case <-tick.C:
			mon.removeOrphanedCapture(ctx, c)
			mon.guardSpace(ctx, c)
			mon.resumeIfSpace(ctx, c)
			boot.resetIfStuck(ctx, c)
			mustQuery = !hasGuest
		}
	}
}

func (mon *Monitor) setClient(c *qmp.Client) {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	mon.client = c
}

// currentClient returns the QMP connection, or nil if there is none.
func (mon *Monitor) currentClient() *qmp.Client {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	return mon.client
}

func (mon *Monitor) handleEvent(event qmp.Event) {
	mon.mu.Lock()
	defer mon.mu.Unlock()

	switch event.Name {
	case qmp.EventShutdown:
		_ = json.Unmarshal(event.Data, &mon.shutdown) // an invalid event leaves the reason unknown
	case qmp.EventStop:
		trySignal(mon.stateChanged)
	case qmp.EventResume:
		mon.shortage = nil
		trySignal(mon.stateChanged)
	case qmp.EventMigration:
		trySignal(mon.stateChanged)
		trySignal(mon.migrationChanged)
	case qmp.EventGuestPanicked:
		mon.panicked = true
	case qmp.EventBlockIOError:
		mon.handleIOError(event)
	}
	mon.log.Debug("QEMU event", "event", event.Name, "data", string(event.Data), "dir", mon.dir.Run)
}

// trySignal sends on c, unless a signal is already pending.
func trySignal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// withQMP calls do with the QMP connection. The wait for a connection and the call share qmpTimeout.
func (mon *Monitor) withQMP(ctx context.Context, do func(context.Context, *qmp.Client) error) error {
	return mon.withQMPWithin(ctx, qmpTimeout, do)
}

func (mon *Monitor) withQMPWithin(ctx context.Context, timeout time.Duration, do func(context.Context, *qmp.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c, err := mon.waitForClient(ctx)
	if err != nil {
		return err
	}
	return do(ctx, c)
}

// askQMP is like withQMP for a method of qmp.Client that has a result.
func askQMP[T any](ctx context.Context, mon *Monitor, query func(*qmp.Client, context.Context) (T, error)) (T, error) {
	var result T
	err := mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) (err error) {
		result, err = query(c, ctx)
		return err
	})
	return result, err
}

// waitForClient returns the QMP connection, or errNoQMP if ctx ends first.
func (mon *Monitor) waitForClient(ctx context.Context) (*qmp.Client, error) {
	for {
		if c := mon.currentClient(); c != nil {
			return c, nil
		}

		if !ctxtime.Sleep(ctx, 2*time.Millisecond) { // QEMU may still be starting
			return nil, errNoQMP
		}
	}
}

// DiskCounters returns the bytes that the guest has read and written, without waiting for a
// connection.
func (mon *Monitor) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	c := mon.currentClient()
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

// Pause stops the guest's vCPUs through QMP, and records that the pause was requested.
func (mon *Monitor) Pause(ctx context.Context) error {
	mon.setPauseRequested(true)
	return mon.withQMPWithin(ctx, driver.PauseTimeout, func(ctx context.Context, c *qmp.Client) error { return control{c}.Pause(ctx) })
}

func (mon *Monitor) setPauseRequested(requested bool) {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	mon.pauseRequested = requested
}

// Resume continues a paused guest through QMP, unless a migration forbids that.
func (mon *Monitor) Resume(ctx context.Context) error {
	mon.setPauseRequested(false)
	return mon.withQMP(ctx, mon.resumeIfAllowed)
}

// Close stops watching QEMU. The guest continues to run.
func (mon *Monitor) Close() {
	mon.cancel()
	<-mon.done
}

func isPaused(state driver.State) bool { return state == driver.Paused || state == driver.OutOfSpace }

// Execute runs a QMP command without arguments, and decodes its response into result.
func (mon *Monitor) Execute(ctx context.Context, command string, result any) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Execute(ctx, command, nil, result) })
}

// reportState returns the guest's state, and passes it to onState unless it is driver.NotRunning.
func (mon *Monitor) reportState(ctx context.Context, c *qmp.Client) (driver.State, error) {
	// The event of a pause precedes the flush, so this query may wait behind it. A timeout would end the connection.
	ctx, cancel := context.WithTimeout(ctx, driver.PauseTimeout)
	defer cancel()

	state, err := mon.queryState(ctx, c)
	if err != nil {
		return driver.NotRunning, err
	}
	if state != driver.NotRunning {
		mon.onState(state)
	}
	return state, nil
}

// queryState returns the guest's state. After an internal error of KVM, it also makes QEMU quit.
func (mon *Monitor) queryState(ctx context.Context, c *qmp.Client) (driver.State, error) {
	status, err := c.Status(ctx)
	if err != nil {
		return driver.NotRunning, err
	}

	switch status {
	case qmp.StatusInMigrate:
		return driver.Waiting, nil

	case qmp.StatusInternalError: // KVM can't continue the guest, and QEMU would never exit
		mon.mu.Lock()
		mon.kvmFailed = true
		mon.mu.Unlock()
		return driver.NotRunning, c.Quit(ctx)

	case qmp.StatusIOError:
		return mon.noteDiskFull(), nil

	case qmp.StatusPaused:
		if mon.isPausedByGuard() {
			return mon.noteDiskFull(), nil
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
