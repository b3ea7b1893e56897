package world

import (
	"errors"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// The only copy of a closed volume may vanish (VolumeGone, or DiskGone at a start), possibly leaving a truncated file
// (VolumeShrinks), and return (VolumeBack, DiskBack).

// lostDir has the files that may return.
const lostDir = "/lost/"

// VanishedVolume is a volume that a failpoint has taken from a host.
type VanishedVolume struct {
	*Volume
	node uint64
}

// disturbVolumes lets the files of the listed volumes vanish or return.
func (d *Daemon) disturbVolumes() {
	m := d.Machine
	if d.hasEnded() || len(m.listed) == 0 {
		return
	}
	for _, o := range m.listed {
		m.disturbVolume(o)
	}
	m.w.Replicator.DrawLosses(m)
}

func (m *Machine) disturbVolume(o *logv1.DesiredVolume) {
	w := m.w
	switch away := w.VanishedVolumes[o.Uid]; {
	case away != nil && o.Remove && away.node == m.ID:
		delete(w.VanishedVolumes, o.Uid)
	case o.Remove || o.Arriving:
	case away != nil:
		m.drawReturn(away, "VolumeBack")
	case o.Owner != "": // these are many, and DiskGone hits them too
		m.drawVanishing(o, "VolumeGone", w.Rates.VolumeGone/20)
	default:
		m.drawVanishing(o, "VolumeGone", w.Rates.VolumeGone)
	}
}

// disturbMount lets a file vanish before a start. An earlier file of an own disk may return, even after its user has given it up.
func (m *Machine) disturbMount(o *logv1.DesiredVolume) {
	if o.Owner == "" {
		m.disturbVolume(o)
		return
	}

	for _, away := range SortedValues(m.w.VanishedVolumes) {
		if away.Name == o.Name {
			m.drawReturn(away, "DiskBack")
		}
	}
	m.drawVanishing(o, "DiskGone", m.w.Rates.DiskGone)
}

// drawVanishing lets a failpoint take the only copy of a closed volume. A loss before the cluster has recorded
// the file can't be detected after a restart of the daemon, and is not simulated.
func (m *Machine) drawVanishing(o *logv1.DesiredVolume, failpoint string, rate float64) {
	w := m.w
	file := m.Volumes[o.Uid]
	isOnlyCopy := file != nil && file.Blocks == nil && !file.Arriving
	if !isOnlyCopy || m.Busy || m.replacements[o.Uid].vm != "" {
		return
	}

	record := w.Newest.Volumes[o.Name]
	isRecorded := record.GetUid() == o.Uid && record.NodeId == m.ID && record.IsCreated()
	if !isRecorded || record.IsDeleting() || m.isOpen(file) {
		return
	}
	if _, gone := w.DrawFailpoint(failpoint, m.Place(), rate, 0, 0); !gone {
		return
	}

	w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is gone")
	w.VanishedVolumes[o.Uid] = &VanishedVolume{file, m.ID}
	Emit(w, VolumeVanished{o.Uid})
	delete(m.Volumes, o.Uid)

	lost := lostDir + o.Uid
	Must(m.Files.RemoveAll(lost))
	if _, shrinks := w.DrawFailpoint("VolumeShrinks", m.Place(), 0.5, 0, 0); !shrinks || file.file.IsDir {
		Must(durable.RenameIn(m.Files, file.Dir(), lost))
		return
	}

	w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") has a truncated file")
	m.vmDisk.SetDir(lost)
	Must(durable.RenameIn(m.Files, dataPath(o.Uid), filepath.Join(lost, blockserver.DiskFile)))
	m.vmDisk.SetContent(dataPath(o.Uid), []byte("the rest"))
}

// drawReturn lets a failpoint bring a vanished file back.
func (m *Machine) drawReturn(away *VanishedVolume, failpoint string) {
	w := m.w
	uid := away.UID
	if away.node != m.ID || m.Volumes[uid] != nil || m.Busy {
		return
	}

	// A directory that is still there, or that a failed revert has left, gets only the data.
	from := lostDir + uid
	to := away.Dir()
	needed := from + "/" + blockserver.LabelFile
	if m.Files.Find(to) == nil {
		from += "/" + blockserver.DiskFile
		to = dataPath(uid)
		needed = from
	}
	if m.Files.Find(needed) != nil {
		return
	}
	if _, back := w.DrawFailpoint(failpoint, m.Place(), 0.2, 0, 0); !back {
		return
	}

	w.TraceText(m, "volume "+away.Name+" ("+uid+") is back")
	delete(w.VanishedVolumes, uid)
	Must(durable.RenameIn(m.Files, from, to))
	if found, _ := m.readVolume(uid); !found.hasShrunk() { // the new directory may be that of a larger volume
		away.VolumeFiles = found
		m.Volumes[uid] = away.Volume
	}
}

// DestroyVolume deletes the directory of a volume, and does not tell the daemon.
func (m *Machine) DestroyVolume(uid string) {
	m.vmDisk.SetContent(volumeDir(uid), nil)
	delete(m.Volumes, uid)
	m.followCopies()
}

// DestroySnapshots deletes the files of all snapshots, and does not tell the daemon.
func (m *Machine) DestroySnapshots() {
	dir := filepath.Clean(snapshotsDir)
	Must(errors.Join(m.Files.RemoveAll(dir), durable.MkdirAllIn(m.Files, dir, 0o700)))
	clear(m.Snapshots)
}
