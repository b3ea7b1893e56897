package executor

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
)

// spaceCheckInterval is how often the free disk space is measured.
var spaceCheckInterval = 5 * time.Second

// maxLinks is the limit of HostFacts.links.
const maxLinks = 64

// watchFacts reports the facts that change while the daemon runs: a nearly full disk, and the interfaces.
func (h *Host) watchFacts() {
	h.runEvery(spaceCheckInterval, func() {
		h.orphans.SweepTrash(h.hasShortage())
		purges := h.orphans.Purges() // may wait for the disk, which must not hold up the report of a hang
		h.updateFacts(func(facts *logv1.HostFacts) { facts.Purges = purges })
		h.updateFacts(h.measureShortage)
		h.updateFacts(h.findLinks)
	})
}

// findLinks records what the interfaces of flakes need. An error leaves the facts as they are.
func (h *Host) findLinks(facts *logv1.HostFacts) {
	if !facts.Nix {
		return
	}
	if names, err := links.Uplinks(maxLinks); err == nil {
		facts.Links = names
	}
	if hasHelper, err := vfs.Exists(vfs.OS, nix.BridgeHelper); err == nil {
		facts.BridgeHelper = hasHelper
	}
}

func (h *Host) hasShortage() bool {
	h.factsMu.Lock()
	defer h.factsMu.Unlock()
	return h.facts.DiskShortage != nil
}

// measureShortage updates HostFacts.disk_shortage, and logs a change.
func (h *Host) measureShortage(facts *logv1.HostFacts) {
	shortage := storage.MeasureShortage(vfs.OS, h.paths.statesDir(), facts.DiskShortage)
	if shortage == facts.DiskShortage {
		return
	}

	facts.DiskShortage = shortage
	if shortage == nil {
		h.cfg.Log.Info("the disk has enough free space again: new VMs are placed on this host")
		return
	}
	h.cfg.Log.Warn("the disk is nearly full: no new VMs are placed on this host",
		"free_mib", shortage.FreeMib, "needed_mib", shortage.NeededMib, "dir", h.paths.statesDir())
}
