package world

import (
	"slices"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// The copies of a VM's directory, as in vmm/runner/directory.go. A copy is a part of a Build, so
// all faults of builds hit it. disksChecker checks what the guest finds afterwards.

// copiesFromPeer reports whether a Build is the one that copies the disks in an offline move.
func copiesFromPeer(a *logv1.Assignment) bool {
	m := a.GetMigration()
	return m.GetOffline() && m.Send && m.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
}

// copyDirectory copies what a Build must, and returns why that has failed.
func (d *Daemon) copyDirectory(dir *Dir, a *logv1.Assignment) (err string) {
	m, w := d.Machine, d.Machine.w
	takesOver := slices.ContainsFunc(a.GetDisks(), func(o *logv1.DiskOrder) bool { return o.TakeOver != "" })
	if len(dir.written) > 0 || !takesOver && !copiesFromPeer(a) {
		return ""
	}
	if _, fails := w.DrawFailpoint("BuildFails", m.Place(), w.Rates.BuildFails, 0, 0); fails || m.DiskNearlyFull {
		return "the transfer of the disks has failed"
	}
	if takesOver {
		m.prepareDisks(dir, a)
		return ""
	}
	peer := w.ByID(a.Migration.PeerNodeId)
	if peer == nil || peer.Daemon == nil || peer.Daemon.Paused || !w.Net.IsConnected(peer.Index, m.Index) {
		return "the VM's host does not respond"
	}
	if !d.mayRequest(peer, logv1.Purpose_PURPOSE_DIRECTORY, access.MigrationObject(a.Uid, a.Migration.Id)) {
		return "this host has no ticket"
	}
	from, ok := peer.Dirs.Get(dir.UID)
	if !ok || from.HandedOver != a.Migration.Id {
		return "the VM is not stopped for the move"
	}
	dir.Disks, dir.Data, dir.written, dir.Incoming = from.copyDisks(), from.Data, slices.Clone(from.written), true
	w.CountEvent("DisksCopied")
	return ""
}

// handOverDirectory carries out the Send of an offline move.
func (d *Daemon) handOverDirectory(a vmm.Action, dir *Dir) {
	if dir == nil || dir.HasProcess() || !dir.ownedBy(a) || slices.ContainsFunc(a.Assignment.Disks, func(o *logv1.DiskOrder) bool {
		return dir.Disks[o.Name] == nil || dir.Disks[o.Name].UID != o.Uid
	}) {
		d.finishAction(a.Instance.UID, a.ID, "the disks can't be copied")
		return
	}
	dir.HandedOver = a.Assignment.Migration.Id
	d.Machine.NotifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, d.Machine.maybeLoseReply())
}
