package world

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has the clients that send the content of a new volume. An upload may never end (ImportBreaks).

// IsVolumeFromBackup reports whether a uid is that of a volume for which the operator of a restore has accepted a backup.
func IsVolumeFromBackup(uid string) bool { return strings.Contains(uid, ".backup-") }

// awaitsContent reports whether the store expects a stream for a desired volume, which may be nil.
func (d *Daemon) awaitsContent(o *logv1.DesiredVolume) bool {
	isBusy := d.Machine.Busy // of two clones, the one with the data might be wiped
	return o.GetWritten() && !o.Remove && !isBusy && d.store.Volumes.IsNew(o)
}

// PopulateVolume gives a volume the data of its backup, if the daemon has its desired state.
func (d *Daemon) PopulateVolume(uid string) {
	if d.upload(uid, false) {
		d.Machine.w.CountEvent("VolumeFilled")
	}
}

// beginUploads schedules the uploads of the listed volumes that no start fills. A client uploads only once.
func (d *Daemon) beginUploads() {
	m := d.Machine
	w := m.w
	for _, o := range m.listed {
		isOfOthers := o.Owner != "" || strings.Contains(o.Uid, ".clone-") || IsVolumeFromBackup(o.Uid)
		if isOfOthers || w.importedVolumes[o.Uid] || d.hasEnded() || !d.awaitsContent(o) {
			continue
		}

		w.importedVolumes[o.Uid] = true
		d.Importing[o.Uid] = true
		d.RunLater(chance.Uniform(m.Rand, 50*time.Millisecond, 10*time.Second), func() {
			delete(d.Importing, o.Uid)
			_, breaks := w.DrawFailpoint("ImportBreaks", m.Place(), w.Rates.VolumeFull, 0, 0)
			if d.upload(o.Uid, breaks) {
				w.CountEvent("VolumeImported")
			}
		})
	}
}

// upload sends new content to the store, and reports whether that has created the volume.
func (d *Daemon) upload(uid string, breaks bool) bool {
	m := d.Machine
	desired := m.listedVolume(uid)
	if !d.awaitsContent(desired) {
		return false
	}

	data := chance.Scramble(uint64(m.w.Now))
	m.replacements[uid] = replacement{after: data, wasMissing: true}
	err := d.callStore(func() error {
		if desired.Format != logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
			return d.store.Volumes.Receive(context.Background(), uid, nil, streamOf(data, breaks), nil)
		}
		return d.store.Volumes.Create(desired, func(sys storage.System, path string) error { // an archive needs another process
			return errors.Join(storage.FillDirectory(sys, path), writeNumber(sys, path, true, data))
		})
	})
	return err == nil
}

// streamOf returns the messages of a disk with some content, or all but the last.
func streamOf(data uint64, breaks bool) (next func() (*logv1.VolumeData, error)) {
	var parts []*logv1.VolumeData
	disk := denseDisk{bytes.NewReader(binary.BigEndian.AppendUint64(nil, data))}
	Must(storage.SendRaw(context.Background(), disk, dataBytes, func(part *logv1.VolumeData) error {
		parts = append(parts, part)
		return nil
	}))

	return func() (*logv1.VolumeData, error) {
		if len(parts) == 0 || (breaks && len(parts) == 1) {
			return nil, io.EOF
		}
		part := parts[0]
		parts = parts[1:]
		return part, nil
	}
}

// denseDisk is a storage.RawDisk without holes.
type denseDisk struct{ io.ReaderAt }

func (denseDisk) SkipHole(offset int64) (int64, error) { return offset, nil }
