package qemu

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// scratchFile is in Monitor.scratchDir until QEMU has opened it.
const scratchFile = ".blixard-backup.tmp"

// captureTimeout limits each step of a capture. QEMU flushes the disks in two of them.
const captureTimeout = time.Minute

// captureSlot has the only capture of a monitor. The lock is held during each change of QEMU's block nodes.
type captureSlot struct {
	sync.Mutex
	active *capture
	clean  bool // QEMU has no nodes of a capture; an earlier daemon may have left some
}

// capture is a view of a running QEMU's disks at one instant, which a backup reads.
type capture struct {
	monitor *Monitor
	abort   func(error)
	disks   []qmp.CapturedDisk
	tokens  map[string]string   // by the name of the disk
	scratch map[string]*os.File // by the name of the disk
}

var _ driver.Capturer = (*Monitor)(nil)

// PrepareCapture adds the block nodes to QEMU that a backup of some disks needs. It fails during another
// backup or a migration, and if the guest is not running.
func (mon *Monitor) PrepareCapture(ctx context.Context, disks []driver.CaptureDisk, abort func(error)) (driver.Capture, error) {
	prepared := &capture{monitor: mon, abort: abort, tokens: map[string]string{}, scratch: map[string]*os.File{}}
	err := mon.withCaptures(ctx, func(ctx context.Context, c *qmp.Client) error {
		if err := mon.checkCanCapture(ctx, c); err != nil {
			return err
		}
		if err := mon.removeCapture(ctx, c); err != nil { // an earlier capture may have left nodes
			return err
		}

		mon.captures.active = prepared
		mon.captures.clean = false
		return prepared.addNodes(ctx, c, disks)
	})
	if err != nil {
		prepared.Close()
		return nil, err
	}
	return prepared, nil
}

// checkCanCapture returns an error unless a capture may begin. The caller holds the lock of mon.captures.
func (mon *Monitor) checkCanCapture(ctx context.Context, c *qmp.Client) error {
	sending := mon.isSending()
	status, err := c.Status(ctx)
	if err != nil {
		return err
	}

	switch {
	case mon.captures.active != nil:
		return errors.New("another backup of the VM is in progress")
	case sending:
		return errors.New("the VM is migrating to another host")
	case status != qmp.StatusRunning:
		return fmt.Errorf("the guest is not running (%s)", status)
	}
	return nil
}

// withCaptures calls do with the lock of mon.captures, and with the QMP connection.
func (mon *Monitor) withCaptures(ctx context.Context, do func(context.Context, *qmp.Client) error) error {
	mon.captures.Lock()
	defer mon.captures.Unlock()

	connectCtx, cancelConnect := context.WithTimeout(ctx, qmpTimeout)
	defer cancelConnect()
	c, err := mon.waitForClient(connectCtx)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, captureTimeout)
	defer cancel()
	return do(ctx, c)
}

// addNodes adds some disks to the capture, and prepares those that the guest can write.
func (p *capture) addNodes(ctx context.Context, c *qmp.Client, disks []driver.CaptureDisk) error {
	remaining, err := c.Disks(ctx)
	if err != nil {
		return err
	}

	for _, wanted := range disks {
		i := slices.IndexFunc(remaining, func(disk qmp.Disk) bool { return p.monitor.isDisk(disk, wanted) })
		if i < 0 {
			return fmt.Errorf("%w: %.40q", driver.ErrNoSuchDisk, wanted.Name)
		}
		disk := qmp.CapturedDisk{Disk: remaining[i], Name: wanted.Name, ParentToken: wanted.ParentToken}
		remaining = slices.Delete(remaining, i, i+1)
		p.disks = append(p.disks, disk)

		if disk.Inserted.ReadOnly {
			continue
		}
		if err := p.prepareWritable(ctx, c, disk); err != nil {
			return err
		}
	}
	return nil
}

// isDisk reports whether a device shows the content of a volume.
func (mon *Monitor) isDisk(disk qmp.Disk, wanted driver.CaptureDisk) bool {
	if !mon.dir.IsRunner() {
		return disk.Serial == wanted.Name
	}

	// A Nix runner chooses serials and formats itself. Its volumes are the bytes of the files in its working directory.
	isRaw := disk.Inserted.Format == "raw"
	return isRaw && disk.Device != "" && filepath.Clean(disk.Inserted.File) == wanted.Name
}

// scratchDir returns a directory in which QEMU can open a file.
func (mon *Monitor) scratchDir() string {
	if mon.dir.IsRunner() {
		return mon.dir.WorkDir()
	}
	return mon.dir.State
}

// prepareWritable gives a disk a scratch file for the data that the guest overwrites. The file is unlinked at
// once, so its space is released when QEMU and the daemon have closed it.
func (p *capture) prepareWritable(ctx context.Context, c *qmp.Client, disk qmp.CapturedDisk) error {
	path := filepath.Join(p.monitor.scratchDir(), scratchFile)
	scratch, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("create the scratch file of disk %s: %w", disk.Name, err)
	}
	p.scratch[disk.Name] = scratch

	attachErr := p.attachScratch(ctx, c, disk, scratch)
	removeErr := os.Remove(path)
	if err := errors.Join(attachErr, removeErr); err != nil {
		return fmt.Errorf("disk %s: %w", disk.Name, err)
	}
	return nil
}

func (p *capture) attachScratch(ctx context.Context, c *qmp.Client, disk qmp.CapturedDisk, scratch *os.File) error {
	if err := scratch.Truncate(disk.Inserted.Image.Bytes); err != nil {
		return err
	}
	if err := p.monitor.dir.GrantFile(scratch.Name()); err != nil {
		return err
	}
	return c.PrepareCapture(ctx, disk.Disk, p.monitor.dir.SocketArg(scratch.Name()))
}

func (p *capture) Take(ctx context.Context) error {
	return p.monitor.withCaptures(ctx, func(ctx context.Context, c *qmp.Client) error {
		if p.monitor.captures.active != p {
			return errors.New("the backup was ended")
		}

		// The new bitmaps begin before the moment, and those of the parents are read after it. So a write near the moment
		// may count for both backups, but never for neither.
		for _, disk := range p.disks {
			token, err := c.TrackChanges(ctx, disk.Disk, disk.ParentToken)
			if err != nil {
				return err
			}
			p.tokens[disk.Name] = token
		}
		if err := c.TakeCapture(ctx, p.disks); err != nil {
			return err
		}
		return c.ExportCapture(ctx, p.monitor.diskSocketArg(), p.disks)
	})
}

func (p *capture) Dial(ctx context.Context) (net.Conn, error) {
	return driver.DialHypervisor(ctx, filepath.Join(p.monitor.dir.Run, driver.DiskSocket))
}

func (p *capture) Changes(name string) (token, metaContext string) {
	for _, disk := range p.disks {
		if disk.Name == name && disk.Tracks(disk.ParentToken) {
			metaContext = "qemu:dirty-bitmap:" + qmp.ChangesBitmap
		}
	}
	return p.tokens[name], metaContext
}

func (p *capture) SavedData(disk string) storage.RawDisk {
	if f := p.scratch[disk]; f != nil {
		return storage.Sparse(f)
	}
	return nil
}

func (p *capture) UsedBytes() int64 {
	var used int64
	for _, file := range p.scratch {
		used += storage.AllocatedBytes(file)
	}
	return used
}

func (p *capture) Close() {
	s := p.monitor
	s.captures.Lock()
	if s.captures.active == p {
		s.captures.active = nil
	}
	s.captures.Unlock()

	for _, file := range p.scratch {
		_ = file.Close() // the content is no longer needed
	}
	_ = s.withCaptures(context.Background(), s.removeCapture) // removeOrphanedCapture tries again
}

// removeCapture removes the nodes of a capture that has ended. The caller holds the lock of mon.captures.
func (mon *Monitor) removeCapture(ctx context.Context, c *qmp.Client) error {
	if mon.captures.active != nil || mon.captures.clean {
		return nil
	}

	err := c.RemoveCapture(ctx)
	if mon.dir.State != "" {
		err = errors.Join(err, hostfs.RemoveStale(mon.scratchDir(), scratchFile))
	}
	mon.captures.clean = err == nil
	return err
}

// removeOrphanedCapture removes what an earlier daemon or a failed Close has left.
func (mon *Monitor) removeOrphanedCapture(ctx context.Context, c *qmp.Client) {
	if !mon.captures.TryLock() {
		return
	}
	defer mon.captures.Unlock()

	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	err := mon.removeCapture(ctx, c)
	if _, refused := errors.AsType[*qmp.Error](err); refused {
		mon.log.Warn("failed to remove the block nodes of a backup; trying again", "dir", mon.dir.Run, "err", err)
	}
}

// abortCapture ends a capture before a migration or a snapshot, which must find each device on its own node.
func (mon *Monitor) abortCapture(ctx context.Context, why string) error {
	return mon.withCaptures(ctx, func(ctx context.Context, c *qmp.Client) error {
		if active := mon.captures.active; active != nil {
			active.abort(errors.New(why))
			mon.captures.active = nil
		}
		return mon.removeCapture(ctx, c)
	})
}
