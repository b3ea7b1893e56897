package world

import (
	"context"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/storage"
)

// An import copies its originals at the end of a Build, one after the other. So a crash, a full disk or a failed
// transfer may leave only some of the volumes. As in production, the adapter refuses an original that another VM has open.
//
// A real host also keeps its own list of outdated originals, and refuses to start a VM with one. The adapter does not,
// so that the checker "imports" judges the cluster's rules alone.

// UsesPath reports whether the guest has a share or an image of its machine.
func (g *Guest) UsesPath(path string) bool {
	return bootspec.HasPath(bootspec.DataUses(g.Spec, nil), path)
}

// importOriginal fills a new volume of a Build from its original, or returns an error text.
func (d *Daemon) importOriginal(a vmm.Action, desired *logv1.DesiredVolume) string {
	m := d.Machine
	if !a.Import {
		return ""
	}

	isOtherUser := func(g *Guest) bool { return g.Instance.UID != a.Instance.UID && g.UsesPath(desired.TakeOver) }
	if slices.ContainsFunc(m.Guests, isOtherUser) {
		return "a process has " + desired.TakeOver + " open"
	}
	if m.transferFails() {
		return errTransfer
	}

	fill := func(sys storage.System, path string) error {
		Emit(m.w, OriginalCopied{m, desired})
		return storage.FillBlank(context.Background(), desired)(sys, path)
	}
	return textOf(d.callStore(func() error { return d.store.Volumes.Create(desired, fill) }))
}
