package sim

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// The copies of a VM's directory, as in vmm/runner/directory.go. A copy is a part of a Build, so
// all faults of builds hit it. judgeDisks checks what the guest finds afterwards.

// copiesFromPeer reports whether a Build is the one that copies the disks in an offline move.
func copiesFromPeer(a *logv1.Assignment) bool {
	m := a.GetMigration()
	return m.GetOffline() && m.Send && m.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
}

// copyDirectory copies what a Build must, and returns why that has failed.
func (d *Daemon) copyDirectory(dir *vmDir, a *logv1.Assignment) (err string) {
	m, w := d.m, d.m.w
	takesOver := slices.ContainsFunc(a.GetDisks(), func(o *logv1.DiskOrder) bool { return o.TakeOver != "" })
	if len(dir.written) > 0 || !takesOver && !copiesFromPeer(a) {
		return ""
	}
	if _, fails := w.drawMishap("BuildFails", m.asPlace(), w.mix.BuildFails, 0, 0); fails || m.diskNearlyFull {
		return "the copy of the disks has failed"
	}
	if takesOver {
		m.prepareDisks(dir, a)
		return ""
	}
	peer := w.byID(a.Migration.PeerNodeId)
	if peer == nil || peer.daemon == nil || peer.daemon.paused || w.net.cut[link{peer.Index, m.Index}]+w.net.cut[link{m.Index, peer.Index}] > 0 {
		return "the VM's host does not respond"
	}
	if !d.mayRequest(peer, logv1.Purpose_PURPOSE_DIRECTORY, cluster.MoveObject(a.Uid, a.Migration.Id)) {
		return "this host has no ticket"
	}
	from, ok := peer.dirs.Get(dir.uid)
	if !ok || from.handedOver != a.Migration.Id {
		return "the VM is not stopped for the move"
	}
	dir.disks, dir.data, dir.written, dir.incoming = from.copyDisks(), from.data, slices.Clone(from.written), true
	w.countEvent("DisksCopied")
	return ""
}

// handOverDirectory carries out the Send of an offline move.
func (d *Daemon) handOverDirectory(a vmm.Action, dir *vmDir) {
	if dir == nil || dir.hasProcess() || !dir.ownedBy(a) || slices.ContainsFunc(a.Assignment.Disks, func(o *logv1.DiskOrder) bool {
		return dir.disks[o.Name] == nil || dir.disks[o.Name].uid != o.Uid
	}) {
		d.finishAction(a.Instance.UID, a.ID, "its disks can't be copied")
		return
	}
	dir.handedOver = a.Assignment.Migration.Id
	d.m.notifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, d.m.maybeLoseReply())
}
