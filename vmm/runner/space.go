package runner

import (
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

// spaceCheckInterval is how often the free disk space is measured.
var spaceCheckInterval = 5 * time.Second

// watchSpace reports when the disk becomes nearly full, and when it no longer is.
func (h *Host) watchSpace(facts *logv1.HostFacts) {
	h.runEvery(spaceCheckInterval, func() {
		now := storage.MeasureShortage(h.paths.statesDir(), facts.DiskShortage)
		if now == facts.DiskShortage {
			return
		}
		facts = proto.CloneOf(facts) // the node owns the reported message
		facts.DiskShortage = now
		if now != nil {
			h.cfg.Log.Warn("the disk is nearly full: no new VMs are placed on this host",
				"free_mib", now.FreeMib, "needed_mib", now.NeededMib, "dir", h.paths.statesDir())
		} else {
			h.cfg.Log.Info("the disk has enough free space again: new VMs are placed on this host")
		}
		h.sendObservation(vmm.Observed{Facts: facts})
	})
}
