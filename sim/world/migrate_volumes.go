package world

import (
	"fmt"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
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
		if desired.TakeOver == "" || desired.Arriving || d.Machine.Volumes[desired.Uid] != nil {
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
		d.createOwnDisk(desired)
		d.ReportVolumes()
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
	if dir, ok := peer.Dirs.Get(assignment.Uid); !ok || dir.HandedOver != assignment.Migration.Id {
		return "the VM is not stopped for the move"
	}

	source := peer.Volumes[desired.Uid]
	switch {
	case source == nil && peer.Daemon.hasExisted(desired):
		return errVanished
	case source == nil: // no start has created the disk
		return ""
	case m.transferFails():
		return errTransfer
	}
	if err := m.createArriving(desired); err != "" {
		return err
	}

	file := m.Volumes[desired.Uid]
	file.Data = source.Data
	file.SyncData()
	d.ReportVolumes()

	if desired.Owner == "" {
		w.CountEvent("VolumeCopied")
	} else {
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

	for _, config := range a.Assignment.Volumes {
		desired := d.newestDesired(config.Volume)
		isAbsent := m.Volumes[desired.Uid] == nil
		switch {
		case isAbsent && d.hasExisted(desired):
			return errVanished
		case isAbsent && desired.TakeOver != "", d.Importing[desired.Uid]:
			return errNotArrived
		case m.OpenedBy(desired.Uid, "", true) != "":
			return "another VM writes the volume"
		}
	}
	if err := d.labelVolumes(a.Assignment); err != "" {
		return err
	}

	if err := dir.HandOverDisks(a.Assignment.Migration.Id, m.storeOf(dir)); err != nil {
		return err.Error()
	}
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

// labelVolumes calls confirmCopy for the files of an assignment, before a VM leaves or after it has arrived.
func (d *Daemon) labelVolumes(a *logv1.Assignment) string {
	if len(a.GetVolumes()) > 0 {
		defer d.ReportVolumes()
	}

	for _, config := range a.GetVolumes() {
		if err := d.Machine.confirmCopy(d.newestDesired(config.Volume)); err != "" {
			return err
		}
	}
	return ""
}

// hasArrivingVolume reports whether a guest has a file open that still has the mark of a move.
func (g *Guest) hasArrivingVolume() bool {
	for _, mount := range g.Mounts {
		if file := g.Machine.Volumes[mount.Volume.Uid]; file != nil && file.Arriving {
			return true
		}
	}
	return false
}

// createArriving creates the file for a volume of an incoming VM, or returns an error text.
func (m *Machine) createArriving(desired *logv1.DesiredVolume) string {
	listed := m.Daemon.listedVolume(desired.Uid)
	isExpected := listed.GetArriving() && listed.CopyId == desired.CopyId && !listed.Remove
	if m.Daemon.desiredVolumes.Revision >= desired.CopyId && !isExpected {
		return "the volume is not expected here any more"
	}
	if file := m.Volumes[desired.Uid]; file != nil && !file.Arriving {
		return "this host has one of that uid already"
	}
	if _, full := m.w.DrawFailpoint("VolumeFull", m.Place(), m.w.Rates.VolumeFull, 0, 0); full {
		return "no space for a disk of the VM"
	}

	file := NewVolume(desired)
	file.Arriving = true
	m.Volumes[desired.Uid] = file
	m.w.TraceText(m, fmt.Sprintf("volume %s (%s) comes by migration %d", desired.Name, desired.Uid, desired.CopyId))
	return ""
}
