package disk

import (
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt/disktest"
	"github.com/blixard/blixard/sim/seed/chance"
)

// diskHarness is the simulated disk without the rest of its world.
type diskHarness struct {
	disk    *Disk
	now     int64
	due     []int64
	reports []uint64
}

func (h *diskHarness) Write(b core.Batch) {
	h.now += 1000
	h.due = append(h.due, h.disk.Queue(h.now, b))
}

func (h *diskHarness) Open() (core.Disk, core.DiskContents) {
	h.due = nil
	h.reports = nil
	return h, h.disk.Contents()
}

func (h *diskHarness) Settle() { h.commitBatches(len(h.due)) }

func (h *diskHarness) commitBatches(n int) {
	for _, at := range h.due[:n] {
		if at < h.now {
			panic("out of order")
		}
		h.reports = append(h.reports, h.disk.CommitOldest())
	}
	h.due = h.due[n:]
}

func (h *diskHarness) Reports() []uint64 { return h.reports }

func (h *diskHarness) Crash(choice uint64) {
	h.commitBatches(int(choice % uint64(len(h.due)+1)))
	h.disk.LosePending()
}

func (h *diskHarness) Close() {
	for range h.disk.Pending {
		h.disk.CommitOldest()
	}
	h.disk.last = 0
}

func TestDiskKeepsTheContract(t *testing.T) {
	disktest.Contract(t, func(*testing.T) disktest.Harness {
		return &diskHarness{disk: New(chance.Stream(1, "disk"))}
	})
}
