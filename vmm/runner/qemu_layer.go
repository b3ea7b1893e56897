package runner

import (
	"context"
	"path/filepath"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/vmm/runner/qmp"
)

// measureLayer returns how many bytes the writable layer of the VM uses on the host; 0 without a layer.
func (s *qemuSession) measureLayer() int64 {
	if !pathExists(filepath.Join(s.place.state, programFile)) {
		return 0
	}
	return diskUsage(diskPath(s.place.state, vmspec.LayerDisk))
}

// guardLayer pauses a guest whose writable layer grows while the disk of the host is nearly full.
// Layers are overcommitted, so they must not use the space that volumes and the daemon need. See
// resumeIfSpace for the reverse.
func (s *qemuSession) guardLayer(ctx context.Context, c *qmp.Client) {
	before := s.layerBytes
	if s.layerBytes = s.measureLayer(); s.layerBytes <= before {
		return
	}
	shortage := measureShortage(s.place.state, nil)
	if shortage == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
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
		err := qemuControl{c}.pause(ctx)
		s.q.warn("pausing a VM, because its layer grows and the disk of the host is nearly full", "dir", s.place.state, "needed_mib", shortage.NeededMib, "err", err)
	}
}
