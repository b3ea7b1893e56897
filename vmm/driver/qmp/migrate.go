package qmp

import (
	"cmp"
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
	MigrationCompleted = "completed"
	MigrationFailed    = "failed"
	MigrationCancelled = "cancelled"
	PreSwitchover      = "pre-switchover"
)

// Ended reports whether the migration has ended, or was never started.
func (m Migration) Ended() bool {
	return m.Status == "" || m.Status == "none" || m.Status == MigrationCompleted || m.Status == MigrationFailed || m.Status == MigrationCancelled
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

// SendTo begins to send the guest to a unix socket. The guest runs on; when little
// is left, it is stopped, and the source waits at PreSwitchover. A guest that
// writes faster than it can be sent is slowed down.
func (c *Client) SendTo(ctx context.Context, socket string, l Limits) error {
	caps := []capability{{"pause-before-switchover", true}, {"return-path", true}, {"auto-converge", true}, {"events", true}}
	if err := c.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": caps}, nil); err != nil {
		return err
	}
	limits := map[string]any{"max-bandwidth": cmp.Or(l.Bandwidth, defaultBandwidth)} // SaveTo may have changed it

	if l.Downtime > 0 {
		limits["downtime-limit"] = l.Downtime
	}
	if err := c.Execute(ctx, "migrate-set-parameters", limits, nil); err != nil {
		return err
	}
	return c.Execute(ctx, "migrate", map[string]any{"uri": "unix:" + socket}, nil)
}

// defaultBandwidth is QEMU's default, in bytes per second.
const defaultBandwidth = 128 << 20

// SaveTo sends a paused guest to a unix socket, without a bandwidth limit. SaveTo resets the
// capabilities that SendTo sets.
func (c *Client) SaveTo(ctx context.Context, socket string) error {
	caps := []capability{{"pause-before-switchover", false}, {"return-path", false}, {"auto-converge", false}}
	if err := c.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": caps}, nil); err != nil {
		return err
	}
	if err := c.Execute(ctx, "migrate-set-parameters", map[string]any{"max-bandwidth": int64(1) << 40}, nil); err != nil {
		return err
	}
	return c.Execute(ctx, "migrate", map[string]any{"uri": "unix:" + socket}, nil)
}

// ReadGuest returns the migration stream of a paused guest, of at most limit bytes. No other command may run meanwhile.
func (c *Client) ReadGuest(ctx context.Context, limit int64) ([]byte, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	defer context.AfterFunc(ctx, func() { r.Close() })()
	_, _, err = c.conn.(*net.UnixConn).WriteMsgUnix([]byte(" "), syscall.UnixRights(int(w.Fd())), nil) // QEMU keeps the descriptor for getfd
	if err := cmp.Or(err, w.Close(), c.Execute(ctx, "getfd", map[string]any{"fdname": "out"}, nil),
		c.Execute(ctx, "migrate", map[string]any{"uri": "fd:out"}, nil)); err != nil {
		return nil, err
	}
	stream, err := io.ReadAll(io.LimitReader(r, limit))
	if m, queryErr := c.Migration(ctx); m.Status != MigrationCompleted {
		return nil, cmp.Or(err, queryErr, fmt.Errorf("QEMU has not saved the guest: %s %s", m.Status, m.Desc))
	}
	return stream, err
}

// SkipFileMemory sets whether a migration leaves out the memory that is in a file. Both sides need the same setting.
func (c *Client) SkipFileMemory(ctx context.Context, skip bool) error {
	return c.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": []capability{{"x-ignore-shared", skip}}}, nil)
}

// ReceiveAt has a target, started with -S -incoming defer, wait for a guest on a
// unix socket. The server takes one connection; when that ends early, QEMU exits.
func (c *Client) ReceiveAt(ctx context.Context, socket string) error {
	caps := []capability{{"events", true}}
	if err := c.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": caps}, nil); err != nil {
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
	return c.Execute(ctx, "announce-self", map[string]any{"initial": 50, "max": 550, "rounds": 5, "step": 100}, nil)
}

// Version returns the version of QEMU and of its package. Equal versions emulate the same machine.
func (c *Client) Version(ctx context.Context) (string, error) {
	var v struct {
		Package string `json:"package"`
		QEMU    struct {
			Major int `json:"major"`
			Minor int `json:"minor"`
			Micro int `json:"micro"`
		} `json:"qemu"`
	}
	if err := c.Execute(ctx, "query-version", nil, &v); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d.%d.%d %s", v.QEMU.Major, v.QEMU.Minor, v.QEMU.Micro, v.Package), nil
}
