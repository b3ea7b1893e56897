package runner

import (
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// spaceCheckInterval is how often the free disk space is measured.
var spaceCheckInterval = 5 * time.Second

// minFreeSpace is the free disk space below which a host takes no new VMs: a twentieth of the
// disk, and at most 4 GiB.
func minFreeSpace(size uint64) uint64 { return min(size/20, 4<<30) }

// measureShortage returns nil if dir's file system has enough free space. An existing shortage ends
// only at 1.5 times the threshold, so that a host at the limit doesn't flap.
func measureShortage(dir string, before *logv1.DiskShortage) *logv1.DiskShortage {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return before
	}
	free, least := st.Bavail*uint64(st.Bsize), minFreeSpace(st.Blocks*uint64(st.Bsize))
	enough := least + least/2
	if before == nil && free >= least || free >= enough {
		return nil
	}
	if before != nil {
		return before
	}
	return &logv1.DiskShortage{FreeMib: free >> 20, NeededMib: enough>>20 + 1}
}

// watchSpace reports when the disk becomes nearly full, and when it no longer is.
func (h *Host) watchSpace(facts *logv1.HostFacts) {
	h.runEvery(spaceCheckInterval, func() {
		now := measureShortage(h.paths.statesDir(), facts.DiskShortage)
		if now == facts.DiskShortage {
			return
		}
		facts = proto.CloneOf(facts) // the node owns the reported message
		facts.DiskShortage = now
		if now != nil {
			h.cfg.Log.Warn("the disk is nearly full: no new VMs are placed on this host", "free_mib", now.FreeMib, "needed_mib", now.NeededMib, "dir", h.paths.statesDir())
		} else {
			h.cfg.Log.Info("the disk has enough free space again: new VMs are placed on this host")
		}
		h.sendObservation(core.Observed{Facts: facts})
	})
}
