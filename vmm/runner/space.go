package runner

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage"
)

// spaceCheckInterval is how often the free disk space is measured.
var spaceCheckInterval = 5 * time.Second

// watchSpace reports when the disk becomes nearly full, and when it no longer is.
func (h *Host) watchSpace() {
	h.runEvery(spaceCheckInterval, func() { h.updateFacts(h.measureShortage) })
}

func (h *Host) measureShortage(facts *logv1.HostFacts) {
	switch now := storage.MeasureShortage(h.paths.statesDir(), facts.DiskShortage); {
	case now == facts.DiskShortage:
	case now != nil:
		facts.DiskShortage = now
		h.cfg.Log.Warn("the disk is nearly full: no new VMs are placed on this host",
			"free_mib", now.FreeMib, "needed_mib", now.NeededMib, "dir", h.paths.statesDir())
	default:
		facts.DiskShortage = nil
		h.cfg.Log.Info("the disk has enough free space again: new VMs are placed on this host")
	}
}
