package qemu

import (
	"cmp"
	"context"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// measureLayer returns how many bytes the writable layer of the VM uses on the host; 0 without a layer.
func (s *Session) measureLayer() int64 {
	if !hostfs.Exists(filepath.Join(s.dir.State, driver.ProgramFile)) {
		return 0
	}
	return hostfs.Usage(storage.DiskPath(s.dir.State, bootspec.LayerDisk))
}

// guardLayer pauses a guest whose writable layer grows while the disk of the host is nearly full.
// Layers are overcommitted, so they must not use the space that volumes and the daemon need. See
// resumeIfSpace for the reverse.
func (s *Session) guardLayer(ctx context.Context, c *qmp.Client) {
	before := s.layerBytes
	if s.layerBytes = s.measureLayer(); s.layerBytes <= before {
		return
	}
	shortage := storage.MeasureShortage(s.dir.State, nil)
	if shortage == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	if status, err := c.Status(ctx); err != nil || status != "running" {
		return
	}
	s.mu.Lock()
	exempt := s.sending || s.stopping
	if !exempt {
		s.shortage = shortage
	}
	s.mu.Unlock()
	if !exempt {
		err := control{c}.Pause(ctx)
		s.log.Warn("pausing a VM, because its layer grows and the disk of the host is nearly full",
			"dir", s.dir.State, "needed_mib", shortage.NeededMib, "err", err)
	}
}

// resumeIfSpace resumes a guest that was paused by a full disk, once there is space. QEMU retries
// the failed write, so no data is lost.
func (s *Session) resumeIfSpace(ctx context.Context, c *qmp.Client) {
	s.mu.Lock()
	resume := s.diskFull && !s.pauseOrdered && s.hasSpace()
	s.diskFull = s.diskFull && !resume
	s.mu.Unlock()
	if resume {
		resumeCtx, cancel := context.WithTimeout(ctx, qmpTimeout)
		_ = s.resumeIfAllowed(resumeCtx, c) // the next event shows the result
		cancel()
	}
}

// enoughSpace is the free disk space, in bytes, that a guest needs to continue. With less,
// its next writes would pause it again at once, and each time is an event.
const enoughSpace = 16 << 20

func (s *Session) hasSpace() bool {
	if s.shortage != nil {
		return storage.MeasureShortage(s.dir.State, s.shortage) == nil
	}
	var st unix.Statfs_t
	dir := cmp.Or(s.dir.State, s.dir.Run)
	return unix.Statfs(dir, &st) != nil || st.Bavail*uint64(st.Bsize) >= enoughSpace
}
