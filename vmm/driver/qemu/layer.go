package qemu

import (
	"context"
	"path/filepath"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage"
)

// measureLayer returns how many bytes the writable layer of the VM uses on the host; 0 without a layer.
func (s *Session) measureLayer() int64 {
	if !storage.Exists(filepath.Join(s.place.State, driver.ProgramFile)) {
		return 0
	}
	return storage.Usage(storage.DiskPath(s.place.State, bootspec.LayerDisk))
}

// guardLayer pauses a guest whose writable layer grows while the disk of the host is nearly full.
// Layers are overcommitted, so they must not use the space that volumes and the daemon need. See
// resumeIfSpace for the reverse.
func (s *Session) guardLayer(ctx context.Context, c *qmp.Client) {
	before := s.layerBytes
	if s.layerBytes = s.measureLayer(); s.layerBytes <= before {
		return
	}
	shortage := storage.MeasureShortage(s.place.State, nil)
	if shortage == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
	defer cancel()
	if status, err := c.Status(ctx); err != nil || status != "running" {
		return
	}
	s.mu.Lock()
	leaves := s.sending || s.stopping
	if !leaves {
		s.shortage = shortage
	}
	s.mu.Unlock()
	if !leaves {
		err := Control{c}.Pause(ctx)
		s.q.Warn("pausing a VM, because its layer grows and the disk of the host is nearly full", "dir", s.place.State, "needed_mib", shortage.NeededMib, "err", err)
	}
}
