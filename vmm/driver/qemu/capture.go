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
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// scratchFile is in a VM's directory until QEMU has opened it.
const scratchFile = "backup.tmp"

// captureTimeout limits each step of a capture. QEMU flushes the disks in two of them.
const captureTimeout = time.Minute

// captureSlot has the only capture of a session. The lock is held during each change of QEMU's block nodes.
type captureSlot struct {
	sync.Mutex
	active *capture
	clean  bool // QEMU has no nodes of a capture; an earlier daemon may have left some
}

// capture is a view of a running QEMU's disks at one instant, which a backup reads.
type capture struct {
	s       *Session
	abort   func(error)
	disks   []qmp.Disk
	scratch map[string]*os.File // by the name of the disk
}

var _ driver.Capturer = (*Session)(nil)

// PrepareCapture adds the block nodes to QEMU that a backup of the named disks needs. It fails during another
// backup or a migration, and if the guest is not running.
func (s *Session) PrepareCapture(ctx context.Context, names []string, abort func(error)) (driver.Capture, error) {
	p := &capture{s: s, abort: abort, scratch: map[string]*os.File{}}
	err := s.withCaptures(ctx, func(ctx context.Context, c *qmp.Client) error {
		s.mu.Lock()
		sending := s.sending
		s.mu.Unlock()
		switch status, err := c.Status(ctx); {
		case err != nil:
			return err
		case s.captures.active != nil:
			return errors.New("another backup of the VM is in progress")
		case sending:
			return errors.New("the VM is migrating to another host")
		case status != "running":
			return fmt.Errorf("the guest is not running (%s)", status)
		}
		if err := s.removeCapture(ctx, c); err != nil {
			return err
		}
		s.captures.active = p
		s.captures.clean = false
		return p.addNodes(ctx, c, names)
	})
	if err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

// withCaptures calls do with the lock of s.captures, and with the QMP connection.
func (s *Session) withCaptures(ctx context.Context, do func(context.Context, *qmp.Client) error) error {
	s.captures.Lock()
	defer s.captures.Unlock()
	connecting, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	c, err := s.waitForClient(connecting)
	if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, captureTimeout)
	defer cancel()
	return do(ctx, c)
}

func (p *capture) addNodes(ctx context.Context, c *qmp.Client, names []string) error {
	all, err := c.Disks(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		i := slices.IndexFunc(all, func(d qmp.Disk) bool { return d.Serial == name })
		if i < 0 {
			return fmt.Errorf("the running VM has no disk %.40q", name)
		}
		d := all[i]
		all = slices.Delete(all, i, i+1)
		p.disks = append(p.disks, d)
		if d.Inserted.ReadOnly {
			continue
		}
		path := filepath.Join(p.s.dir.State, scratchFile)
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		p.scratch[name] = f
		if err = errors.Join(f.Truncate(d.Inserted.Image.Bytes), p.s.dir.GrantFile(path)); err == nil {
			err = c.PrepareCapture(ctx, d, path)
		}
		if err = errors.Join(err, os.Remove(path)); err != nil {
			return fmt.Errorf("disk %s: %w", name, err)
		}
	}
	return nil
}

func (p *capture) Take(ctx context.Context) error {
	return p.s.withCaptures(ctx, func(ctx context.Context, c *qmp.Client) error {
		if p.s.captures.active != p {
			return errors.New("the backup was ended")
		}
		if err := c.TakeCapture(ctx, p.disks); err != nil {
			return err
		}
		return c.ExportCapture(ctx, p.s.socketArg(p.s.dir.LiveSocketPath(driver.DiskSocket)), p.disks)
	})
}

func (p *capture) Dial(ctx context.Context) (net.Conn, error) {
	return driver.DialHypervisor(ctx, filepath.Join(p.s.dir.Run, driver.DiskSocket))
}

func (p *capture) SavedData(disk string) storage.RawDisk {
	if f := p.scratch[disk]; f != nil {
		return storage.SparseFile{File: f}
	}
	return nil
}

func (p *capture) UsedBytes() (n int64) {
	for _, f := range p.scratch {
		if st, err := f.Stat(); err == nil {
			n += st.Sys().(*syscall.Stat_t).Blocks * 512
		}
	}
	return n
}

func (p *capture) Close() {
	s := p.s
	s.captures.Lock()
	if s.captures.active == p {
		s.captures.active = nil
	}
	s.captures.Unlock()
	for _, f := range p.scratch {
		f.Close()
	}
	_ = s.withCaptures(context.Background(), s.removeCapture) // removeOrphanedCapture tries again
}

// removeCapture removes the nodes of a capture that has ended. The caller holds the lock of s.captures.
func (s *Session) removeCapture(ctx context.Context, c *qmp.Client) error {
	if s.captures.active != nil || s.captures.clean {
		return nil
	}
	err := c.RemoveCapture(ctx)
	if s.dir.State != "" {
		err = errors.Join(err, hostfs.RemoveStale(s.dir.State, scratchFile))
	}
	s.captures.clean = err == nil
	return err
}

// removeOrphanedCapture removes what an earlier daemon or a failed Close has left.
func (s *Session) removeOrphanedCapture(ctx context.Context, c *qmp.Client) {
	if !s.captures.TryLock() {
		return
	}
	defer s.captures.Unlock()
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	if err := s.removeCapture(ctx, c); errors.As(err, new(*qmp.Error)) {
		s.log.Warn("failed to remove the block nodes of a backup; trying again", "dir", s.dir.Run, "err", err)
	}
}

// abortCapture ends a capture before a migration or a snapshot, which must find each device on its own node.
func (s *Session) abortCapture(ctx context.Context, why string) error {
	return s.withCaptures(ctx, func(ctx context.Context, c *qmp.Client) error {
		if p := s.captures.active; p != nil {
			p.abort(errors.New(why))
			s.captures.active = nil
		}
		return s.removeCapture(ctx, c)
	})
}
