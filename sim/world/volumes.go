package world

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// This file reads the volumes of a machine for faults and checkers, and emits an event for each change that a store has made.

// Volume describes the files of a named volume or of an own disk. Its content is one number: see Snapshot.
// A directory whose data are missing or truncated is not a Volume.
type Volume struct {
	VolumeFiles
	IsOfEarlierNode bool // the machine had the volume when it lost its database

	Blocks                 *blocks.Copy // nil: the volume has one copy
	HasReplicationSessions bool         // Blocks has the content, in the place of Data
}

// VolumeFiles is what the directory of a volume has.
type VolumeFiles struct {
	// The fields of volume.json.
	UID      string `json:"uid"`
	Name     string `json:"name"`
	Owner    string `json:"owner"`    // of an own disk: the uid of its VM
	Disk     string `json:"disk"`     // its name in that VM
	CopyID   uint64 `json:"copyId"`   // the migration that created this copy
	Arriving bool   `json:"arriving"` // the copy may be incomplete

	MiB, Data   uint64
	StoredLabel *logv1.CopyLabel
	dir, file   vfs.Info
}

// Dir returns the directory of the volume.
func (v *Volume) Dir() string { return volumeDir(v.UID) }

func volumeDir(uid string) string { return volumesDir + uid }
func dataPath(uid string) string  { return volumeDir(uid) + "/" + blockserver.DiskFile }

// Label returns the newest label of the file.
func (v *Volume) Label() *logv1.CopyLabel {
	if v.Blocks != nil {
		return v.Blocks.Label
	}
	return v.StoredLabel
}

// dataBytes is the size of the number at the start of a disk.
const dataBytes = 8

// numberPath returns the file with the content of the disk or the directory at a path.
func numberPath(path string, isDir bool) string {
	if isDir {
		return path + "/number"
	}
	return path
}

// writeNumber writes the content of a disk or a directory, without a sync.
func writeNumber(fsys vfs.FS, path string, isDir bool, data uint64) error {
	file, err := fsys.Open(numberPath(path, isDir), os.O_CREATE)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(binary.BigEndian.AppendUint64(nil, data), 0)
	return errors.Join(err, file.Close())
}

// Must panics after an error of Machine.Files, which has no faults.
func Must(err error) {
	if err != nil {
		panic("sim: " + err.Error())
	}
}

// WriteData replaces the content of a volume. A power cut may take that back until SyncData.
func (m *Machine) WriteData(v *Volume, data uint64) {
	v.Data = data
	Must(writeNumber(m.Files, dataPath(v.UID), v.file.IsDir, data))
}

// SyncData makes the content and the size of a volume durable.
func (m *Machine) SyncData(v *Volume) { Must(m.Files.SyncTree(dataPath(v.UID))) }

// readVolume returns the files of a volume, and reports whether its data exist.
func (m *Machine) readVolume(uid string) (found VolumeFiles, exists bool) {
	found.dir, _ = m.Files.Lstat(volumeDir(uid)) // the next call fails too
	file, err := m.Files.Lstat(dataPath(uid))
	if err != nil {
		return found, false
	}
	found.file = file
	found.MiB = uint64(file.Size) >> 20

	Must(json.Unmarshal(m.vmDisk.Content(volumeDir(uid)+"/volume.json"), &found))
	found.StoredLabel, err = blockserver.ReadLabel(m.Files, volumeDir(uid))
	Must(err)

	var number [dataBytes]byte
	if content, err := m.Files.OpenRead(numberPath(dataPath(uid), file.IsDir)); err == nil {
		_, _ = content.ReadAt(number[:], 0) // a truncated file has zeros
	}
	found.Data = binary.BigEndian.Uint64(number[:])
	return found, true
}

func (f VolumeFiles) hasShrunk() bool { return uint64(f.file.Size) < f.StoredLabel.GetSizeBytes() }

// replacement is a change of a volume's content that a user has requested: an upload, or a revert that is not final.
// The checkers accept no other content from a store.
type replacement struct {
	vm            string // of a revert
	before, after uint64
	wasMissing    bool
	wasLost       bool // the missing file had existed, so the store may undo the revert
}

func (r replacement) permits(data uint64) bool {
	return data == r.after || (data == r.before && !r.wasMissing)
}

// HasUnreadChanges reports whether a store has changed the files of a volume since they were read.
func (m *Machine) HasUnreadChanges(v *Volume) bool { return m.changedVolumes[v.UID] }

// readChanges updates Volumes and Snapshots. The changes of a killed daemon wait until they are durable or lost.
func (m *Machine) readChanges() {
	if m.hasChangedSnapshots {
		m.readSnapshots()
	}
	if len(m.changedVolumes) == 0 {
		return
	}

	for _, uid := range slices.Sorted(maps.Keys(m.changedVolumes)) {
		found, exists := m.readVolume(uid)
		volume := m.Volumes[uid]
		revert := m.replacements[uid]
		if !exists && revert.vm != "" && !revert.wasMissing {
			continue // the revert is between two renames
		}
		delete(m.changedVolumes, uid)

		isCopy := volume != nil && volume.Blocks != nil // the block servers may fill it again
		isUsable := exists && (isCopy || !found.hasShrunk())
		if volume != nil && (!isUsable || found.dir.ID != volume.dir.ID) {
			m.dropVolume(volume)
		}
		if isUsable {
			m.updateVolume(found)
		}
	}
}

// dropVolume forgets a volume whose data a store has taken away.
func (m *Machine) dropVolume(v *Volume) {
	w := m.w
	w.TraceText(m, "volume "+v.Name+" ("+v.UID+") is removed")
	delete(m.Volumes, v.UID)

	listed := m.listedVolume(v.UID)
	switch {
	case m.replacements[v.UID].wasLost: // a revert is undone, so the volume is missing again
		if away := w.VanishedVolumes[v.UID]; away != nil {
			Emit(w, VolumeWritten{m, away.Volume})
		}
		Emit(w, VolumeVanished{v.UID})
	case v.Arriving && !listed.GetRemove(): // its move has ended, or copies it again
	default:
		Emit(w, VolumeDeleted{m, v, listed.GetDeletion()})
	}
}

// updateVolume adds a volume to Volumes, or changes it there.
func (m *Machine) updateVolume(found VolumeFiles) {
	w := m.w
	isNew := m.Volumes[found.UID] == nil
	if isNew {
		m.Volumes[found.UID] = &Volume{VolumeFiles: found}
		w.TraceText(m, fmt.Sprintf("copy %d of volume %s (%s) is created", found.CopyID, found.Name, found.UID))
	}

	v := m.Volumes[found.UID]
	old := v.VolumeFiles
	v.VolumeFiles = found
	isReplaced := found.file.ID != old.file.ID
	if isReplaced {
		w.TraceText(m, fmt.Sprintf("volume %s (%s) gets another file", v.Name, v.UID))
	}

	requested, isRequested := m.replacements[v.UID]
	switch {
	case v.HasReplicationSessions || v.Arriving || v.StoredLabel.GetPartial():
	case old.Arriving:
		w.TraceText(m, fmt.Sprintf("volume %s (%s) has come by migration %d", v.Name, v.UID, v.CopyID))
		Emit(w, VolumeReceived{m, v})
	case (isNew || isReplaced) && isRequested && requested.permits(v.Data):
		Emit(w, VolumeWritten{m, v})
	case isNew:
		Emit(w, VolumeCreated{m, v})
	}
	w.Replicator.ReadCopy(m, v, isReplaced)
}

// cutVMDisk loses what is not synced, and reads all files again.
func (m *Machine) cutVMDisk() {
	m.vmDisk.CutPower()

	entries, _ := m.Files.ReadDir(volumesDir) // a new machine has no such directory
	for _, entry := range entries {
		m.noteChange(volumeDir(entry.Name))
	}
	for uid := range m.Volumes { // any order: a set
		m.changedVolumes[uid] = true
	}
	m.hasChangedSnapshots = true
	m.readChanges()
}

// isOpen reports whether a VM has a file open. For an own disk, it is faster than OpenedBy.
func (m *Machine) isOpen(file *Volume) bool {
	if file.Owner == "" {
		return m.OpenedBy(file.UID, false) != ""
	}
	dir, ok := m.Dirs.Get(file.Owner)
	return ok && dir.HasProcess() && slices.ContainsFunc(dir.mounts, func(c *logv1.VolumeConfig) bool { return c.Volume.Uid == file.UID })
}

// OpenedBy returns the uid of a VM that has a volume open, or "".
func (m *Machine) OpenedBy(uid string, onlyWriters bool) (by string) {
	m.Dirs.Scan(func(vm string, dir *Dir) bool {
		for _, mount := range dir.mounts {
			isUser := dir.HasProcess() && mount.Volume.Uid == uid
			if isUser && (!onlyWriters || !mount.ReadOnly) {
				by = vm
			}
		}
		return by == ""
	})
	return by
}
