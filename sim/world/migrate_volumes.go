package world

import (
	"bytes"
	"context"
	"slices"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has the volumes of a VM that moves. An offline move copies them as a part of a Build, so all faults of
// builds hit it.

// isOfflineTarget reports whether an assignment is that of the target of an offline move.
func isOfflineTarget(a *logv1.Assignment) bool {
	return a.GetMigration().GetOffline() && a.Migration.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
}

// copiesFromPeer reports whether a Build is the one that copies the volumes in an offline move.
func copiesFromPeer(a *logv1.Assignment) bool { return isOfflineTarget(a) && a.Migration.Send }

// populateVolumes copies the volumes that a Build takes over from microvm.nix or from another host, or returns an error text.
func (d *Daemon) populateVolumes(a vmm.Action) string {
	if copiesFromPeer(a.Assignment) {
		return d.pullVolumes(a)
	}

	for _, config := range a.Assignment.GetVolumes() {
		desired := config.Volume
		if desired.TakeOver == "" || !d.store.Volumes.IsNew(desired) {
			continue
		}

		if bootspec.OriginOf(a.Assignment.Spec, config.Disk) != nil {
			if err := d.importOriginal(a, desired); err != "" {
				return err
			}
			continue
		}
		if d.Machine.transferFails() {
			return errTransfer
		}
		if err := d.callStore(func() error { return d.createBlank(desired) }); err != nil {
			return err.Error()
		}
	}
	return ""
}

const errTransfer = "the transfer of a volume has failed"

func (m *Machine) transferFails() bool {
	_, fails := m.w.DrawFailpoint("BuildFails", m.Place(), m.w.Rates.BuildFails, 0, 0)
	return fails || m.IsDiskFull()
}

// pullVolumes copies the arriving volumes of an offline move from its source. A failure leaves the earlier ones in place.
func (d *Daemon) pullVolumes(a vmm.Action) string {
	dir, ok := d.Machine.Dirs.Get(a.Instance.UID)
	if !ok || !dir.BelongsTo(a.Instance) {
		return "the directory is gone"
	}
	if dir.Incoming {
		return ""
	}

	for _, config := range a.Assignment.Volumes {
		if !config.Volume.Arriving {
			continue
		}
		if err := d.pullVolume(a.Assignment, config.Volume); err != "" {
			return err
		}
	}

	if err := dir.NoteArrival(d.Machine.storeOf(dir)); err != nil {
		return err.Error()
	}
	d.observeVM(dir)
	return ""
}

func (d *Daemon) pullVolume(assignment *logv1.Assignment, desired *logv1.DesiredVolume) string {
	m := d.Machine
	w := m.w
	peer := w.ByID(assignment.Migration.PeerNodeId)
	isUp := peer != nil && peer.Daemon != nil && !peer.Daemon.Paused
	if !isUp || !w.Net.IsConnected(peer.Index, m.Index) {
		return "the VM's host does not respond"
	}
	if !d.mayRequest(peer, logv1.Purpose_PURPOSE_DIRECTORY, access.MigrationObject(assignment.Uid, assignment.Migration.Id)) {
		return "this host has no ticket"
	}

	dir, ok := peer.Dirs.Get(assignment.Uid)
	if !ok || dir.HandedOver != assignment.Migration.Id {
		return "the VM is not stopped for the move"
	}
	i := slices.IndexFunc(dir.leaving, func(open storage.OpenVolume) bool { return open.Volume == desired.Uid })
	if i < 0 {
		return "the move has no such volume"
	}

	// The target reads what the source has sent, and does not learn of the source's errors in another way.
	var stream bytes.Buffer
	source := peer.Daemon
	_ = source.callStore(func() error {
		return source.store.Volumes.Export(context.Background(), dir.leaving[i], false, &stream, func() error { return nil })
	})
	if m.transferFails() {
		stream.Truncate(stream.Len() / 2)
	}
	if err := d.callStore(func() error { return d.store.Volumes.Import(desired, &stream, nil) }); err != nil {
		return err.Error()
	}

	switch {
	case m.Volumes[desired.Uid] == nil: // no start has created the disk
	case desired.Owner == "":
		w.CountEvent("VolumeCopied")
	default:
		w.CountEvent("DisksCopied")
	}
	return ""
}

// handOverVolumes carries out the Send of an offline move, or returns an error text.
func (d *Daemon) handOverVolumes(a vmm.Action) string {
	m := d.Machine
	d.ensureBuildDir(a)
	dir, _ := m.Dirs.Get(a.Instance.UID)
	m.checkExit(dir)
	if err := dir.CheckUnused(a.Instance, dir.traces()); err != nil {
		return err.Error()
	}

	d.releaseVolumes()
	var leaving []storage.OpenVolume
	err := d.callStore(func() (err error) {
		leaving, err = d.store.Volumes.HandOver(a.Assignment)
		return err
	})
	if err != nil {
		return err.Error()
	}

	if err := dir.HandOverDisks(a.Assignment.Migration.Id, m.storeOf(dir)); err != nil {
		return err.Error()
	}
	dir.leaving = leaving
	m.emitHandover(a.Assignment.Volumes, a.Assignment.Migration.Id)
	m.NotifyChange(dir)
	return m.maybeLoseReply()
}

// emitHandover tells the checkers that a VM has left with its volumes.
func (m *Machine) emitHandover(volumes []*logv1.VolumeConfig, migration uint64) {
	for _, config := range volumes {
		if file := m.Volumes[config.Volume.Uid]; file != nil && file.Blocks == nil {
			Emit(m.w, VolumeHandedOver{m, file, migration})
		}
	}
}

// labelVolumes claims the files of an assignment before a VM leaves or after it has arrived, or returns an error text.
func (d *Daemon) labelVolumes(a *logv1.Assignment) string {
	return textOf(d.callStore(func() error { return d.store.Volumes.Claim(a.GetVolumes()) }))
}
