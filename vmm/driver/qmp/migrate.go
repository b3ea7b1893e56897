package qmp

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
)

// # How a guest moves
//
// The source sends the memory while the guest runs. When little is left, the source pauses the
// guest and waits:
//
//	source   setup ► active ► pre-switchover ──continue──► device ► completed
//	                    └────────────┴──────cancel, or a failure──► the guest runs again, by itself
//	target   (inmigrate) ──────────────────────────────────────────► loaded, and paused
//
// Before "completed", QEMU resumes the guest at the source after any failure, even after
// migrate-continue. The source reports "completed" only when the target has acknowledged everything
// (the return path).
//
// The command cont could create a second instance in two cases, so callers must not send it then. After
// "completed", cont resumes the guest at the source. A target that is still loading remembers cont,
// and runs the guest as soon as it is loaded.

// Migration is the progress of a migration.
type Migration struct {
	// Status is empty if no migration was started.
	Status string `json:"status"`
	// Desc is the reason for a failure.
	Desc string `json:"error-desc"`
	// Downtime in milliseconds: from when the guest was stopped until all was sent.
	Downtime int64 `json:"downtime"`
	// ExpectedDowntime is QEMU's estimate of Downtime.
	ExpectedDowntime int64 `json:"expected-downtime"`
	RAM              struct {
		Transferred uint64 `json:"transferred"`
		Remaining   uint64 `json:"remaining"`
		Total       uint64 `json:"total"`
		Rounds      uint64 `json:"dirty-sync-count"`
	} `json:"ram"`
}

// Values of Migration.Status.
const (
	MigrationNone       = "none"
	MigrationSetup      = "setup"
	MigrationActive     = "active"
	PreSwitchover       = "pre-switchover"
	MigrationDevice     = "device"
	MigrationCancelling = "cancelling"
	MigrationCompleted  = "completed"
	MigrationFailed     = "failed"
	MigrationCancelled  = "cancelled"
)

// Ended reports whether the migration has ended, or was never started.
func (m Migration) Ended() bool {
	switch m.Status {
	case "", MigrationNone, MigrationCompleted, MigrationFailed, MigrationCancelled:
		return true
	}
	return false
}

// Limits configures a migration.
type Limits struct {
	// Bandwidth is in bytes per second, and Downtime is a target in milliseconds. 0: QEMU's
	// default.
	Bandwidth, Downtime uint64
}

type capability struct {
	Name string `json:"capability"`
	On   bool   `json:"state"`
}

func (c *Client) setCapabilities(ctx context.Context, capabilities ...capability) error {
	return c.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": capabilities}, nil)
}

func (c *Client) startMigration(ctx context.Context, uri string) error {
	return c.Execute(ctx, "migrate", map[string]any{"uri": uri}, nil)
}

// SendTo begins to send the guest to a unix socket. The guest runs on; when little
// is left, it is stopped, and the source waits at PreSwitchover. A guest that
// writes faster than it can be sent is slowed down.
func (c *Client) SendTo(ctx context.Context, socket string, limits Limits) error {
	err := c.setCapabilities(ctx,
		capability{Name: "pause-before-switchover", On: true},
		capability{Name: "return-path", On: true},
		capability{Name: "auto-converge", On: true},
		capability{Name: "events", On: true},
	)
	if err != nil {
		return err
	}

	// The default bandwidth is set explicitly, because SaveTo may have changed it.
	parameters := map[string]any{"max-bandwidth": defaultBandwidth}
	if limits.Bandwidth > 0 {
		parameters["max-bandwidth"] = limits.Bandwidth
	}
	if limits.Downtime > 0 {
		parameters["downtime-limit"] = limits.Downtime
	}
	if err := c.Execute(ctx, "migrate-set-parameters", parameters, nil); err != nil {
		return err
	}

	return c.startMigration(ctx, "unix:"+socket)
}

// Bandwidths in bytes per second.
const (
	defaultBandwidth   uint64 = 128 << 20 // QEMU's default
	unlimitedBandwidth uint64 = 1 << 40
)

// SaveTo sends a paused guest to a unix socket, without a bandwidth limit. SaveTo resets the
// capabilities that SendTo sets.
func (c *Client) SaveTo(ctx context.Context, socket string) error {
	err := c.setCapabilities(ctx,
		capability{Name: "pause-before-switchover", On: false},
		capability{Name: "return-path", On: false},
		capability{Name: "auto-converge", On: false},
	)
	if err != nil {
		return err
	}

	parameters := map[string]any{"max-bandwidth": unlimitedBandwidth}
	if err := c.Execute(ctx, "migrate-set-parameters", parameters, nil); err != nil {
		return err
	}

	return c.startMigration(ctx, "unix:"+socket)
}

// ReadGuest returns the migration stream of a paused guest, of at most limit bytes. No other command may run meanwhile.
func (c *Client) ReadGuest(ctx context.Context, limit int64) ([]byte, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe for the guest's state: %w", err)
	}
	defer readEnd.Close()
	stopWatching := context.AfterFunc(ctx, func() { _ = readEnd.Close() }) // interrupts the read
	defer stopWatching()

	const fdName = "out"
	if err := c.giveFile(ctx, fdName, writeEnd); err != nil {
		return nil, err
	}
	if err := c.startMigration(ctx, "fd:"+fdName); err != nil {
		return nil, err
	}
	stream, err := io.ReadAll(io.LimitReader(readEnd, limit))
	if err != nil {
		return nil, fmt.Errorf("read the guest's state: %w", err)
	}

	// The stream also ends at the limit and after a failure, so only QEMU can confirm that it is complete.
	migration, err := c.Migration(ctx)
	if err != nil {
		return nil, err
	}
	if migration.Status != MigrationCompleted {
		return nil, fmt.Errorf("QEMU has not saved the guest: %s %s", migration.Status, migration.Desc)
	}
	return stream, nil
}

// giveFile passes a file to QEMU under a name, and closes it in this process.
func (c *Client) giveFile(ctx context.Context, name string, file *os.File) error {
	// A descriptor travels with at least one byte. QEMU ignores the space, and keeps the descriptor for getfd.
	rights := syscall.UnixRights(int(file.Fd()))
	if _, _, err := c.conn.(*net.UnixConn).WriteMsgUnix([]byte(" "), rights, nil); err != nil {
		_ = file.Close()
		return fmt.Errorf("pass a descriptor to QEMU: %w", err)
	}
	if err := file.Close(); err != nil {
		return fmt.Errorf("pass a descriptor to QEMU: %w", err)
	}
	return c.Execute(ctx, "getfd", map[string]any{"fdname": name}, nil)
}

// SkipFileMemory sets whether a migration leaves out the memory that is in a file. Both sides need the same setting.
func (c *Client) SkipFileMemory(ctx context.Context, skip bool) error {
	return c.setCapabilities(ctx, capability{Name: "x-ignore-shared", On: skip})
}

// ReceiveAt has a target, started with -S -incoming defer, wait for a guest on a
// unix socket. The server takes one connection; when that ends early, QEMU exits.
func (c *Client) ReceiveAt(ctx context.Context, socket string) error {
	if err := c.setCapabilities(ctx, capability{Name: "events", On: true}); err != nil {
		return err
	}
	return c.Execute(ctx, "migrate-incoming", map[string]any{"uri": "unix:" + socket}, nil)
}

// Migration returns the progress of the migration.
func (c *Client) Migration(ctx context.Context) (Migration, error) {
	var m Migration
	err := c.Execute(ctx, "query-migrate", nil, &m)
	return m, err
}

// HandOver lets a source in PreSwitchover send the rest.
func (c *Client) HandOver(ctx context.Context) error {
	return c.Execute(ctx, "migrate-continue", map[string]any{"state": PreSwitchover}, nil)
}

// CancelMigration cancels a migration, unless it is too late. Migration returns the result.
func (c *Client) CancelMigration(ctx context.Context) error {
	return c.Execute(ctx, "migrate_cancel", nil, nil)
}

// Announce sends packets from the guest's interfaces, so that switches learn their new port.
func (c *Client) Announce(ctx context.Context) error {
	// These are QEMU's defaults. The times are in milliseconds.
	schedule := map[string]any{"initial": 50, "max": 550, "rounds": 5, "step": 100}
	return c.Execute(ctx, "announce-self", schedule, nil)
}

// Version returns the version of QEMU and of its package. Equal versions emulate the same machine.
func (c *Client) Version(ctx context.Context) (string, error) {
	var version struct {
		Package string `json:"package"`
		QEMU    struct {
			Major int `json:"major"`
			Minor int `json:"minor"`
			Micro int `json:"micro"`
		} `json:"qemu"`
	}
	if err := c.Execute(ctx, "query-version", nil, &version); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d.%d.%d %s", version.QEMU.Major, version.QEMU.Minor, version.QEMU.Micro, version.Package), nil
}
