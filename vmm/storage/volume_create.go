package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// Fill creates the data of a new volume at a path: a file, or a directory. The caller syncs the data.
type Fill = func(path string) error

// FillDirectory creates an empty directory.
func FillDirectory(path string) error { return os.Mkdir(path, 0o700) }

// fillFile returns a Fill that passes a new, empty file to write.
func fillFile(write func(*os.File) error) Fill {
	return func(path string) error {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		return errors.Join(write(f), f.Close())
	}
}

// fillBlank returns the Fill of an empty volume.
func fillBlank(o *logv1.VolumeOrder) Fill {
	size := int64(o.SizeMib) << 20
	switch o.Format {
	case directoryFormat:
		return FillDirectory
	case logv1.VolumeFormat_VOLUME_FORMAT_QCOW2:
		return fillFile(func(f *os.File) error { return qcow2.Create(f, size) })
	}
	return fillFile(func(f *os.File) error { return f.Truncate(size) })
}

// IsNew reports whether a volume has never existed, and this host is to create it.
func (v *Volumes) IsNew(o *logv1.VolumeOrder) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return CheckUID(o.GetUid()) == nil && v.isNew(v.newestOrder(o))
}

func (v *Volumes) isNew(o *logv1.VolumeOrder) bool {
	if o.Arriving || isMirror(o) {
		return false
	}
	isMade := o.Made || v.orders[o.Uid].GetMade()
	return !isMade && !v.hasExisted(o) && !v.exists(o.Uid)
}

// Create creates the volume of an assignment's order, if it is new. Other volumes can be used while fill runs.
func (v *Volumes) Create(assigned *logv1.VolumeOrder, fill Fill) error {
	o, err := v.reserveNew(assigned)
	if err != nil || o == nil {
		return err
	}
	defer v.unreserve(o.Uid)

	err = v.install(o, func(path string) error {
		if err := fill(path); err != nil {
			return err
		}
		return fitToOrder(path, o)
	})
	if err != nil {
		return WrapDiskFull(fmt.Errorf("create the %s: %w", describe(o), err), ErrDiskFull)
	}
	return nil
}

// reserveNew reserves a new volume, and returns its newest order. The order is nil if the volume is not new.
func (v *Volumes) reserveNew(assigned *logv1.VolumeOrder) (*logv1.VolumeOrder, error) {
	if err := CheckUID(assigned.GetUid()); err != nil {
		return nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	o := v.newestOrder(assigned)
	listed := v.orders[o.Uid]
	switch {
	case !v.isNew(o):
		return nil, nil
	case listed.GetRemove() && listed.Copy == o.Copy: // nobody would remove it again
		return nil, fmt.Errorf("the %s was deleted", describe(o))
	case v.busy[o.Uid] != "":
		return nil, fmt.Errorf("can't create the %s: %s", describe(o), v.busy[o.Uid])
	}

	v.busy[o.Uid] = "the volume is being created"
	return o, nil
}

// fitToOrder gives the file of a new volume its owner, and a raw file its size.
func fitToOrder(path string, o *logv1.VolumeOrder) error {
	if o.Format == directoryFormat {
		return nil
	}
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errors.New("its source is not a regular file")
	}
	if err := hostfs.ReclaimFile(path); err != nil {
		return err
	}

	size := int64(o.SizeMib) << 20
	switch {
	case o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2:
	case info.Size() < size:
		return os.Truncate(path, size)
	case info.Size() > size && o.Replication != nil: // the other copies would lack the rest
		return fmt.Errorf("the file has %d MiB, and the flake or the spec has %d: correct the volume's size", (info.Size()+1<<20-1)>>20, o.SizeMib)
	}
	return nil
}

// install atomically creates the directory of a volume.
func (v *Volumes) install(o *logv1.VolumeOrder, fill Fill) error {
	tmp := v.dirOf(o.Uid) + tempSuffix
	if err := CheckDirUnlocked(tmp); errors.Is(err, ErrInUse) {
		return err
	}
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	if err := os.Mkdir(tmp, 0o700); err != nil {
		return err
	}

	lock, err := vmdir.Lock(tmp)
	if err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	defer vmdir.Unlock(lock)
	defer os.RemoveAll(tmp)

	if err := fill(filepath.Join(tmp, volumeDisk)); err != nil {
		return err
	}
	if err := writeMetadata(tmp, o); err != nil {
		return err
	}

	// Nothing in tmp counts before the rename, so each file needs only one sync, and the directory too.
	for _, name := range []string{volumeDisk, blockserver.LabelFile, volumeFile} {
		if err := durable.SyncTree(filepath.Join(tmp, name)); err != nil {
			return err
		}
	}
	if err := durable.SyncDir(tmp); err != nil {
		return err
	}
	return durable.Rename(tmp, v.dirOf(o.Uid))
}

// writeMetadata adds all other files to the data of a new volume.
func writeMetadata(dir string, o *logv1.VolumeOrder) error {
	info, err := os.Lstat(filepath.Join(dir, volumeDisk))
	if err != nil {
		return err
	}
	label := firstLabel(o)
	if !info.IsDir() && !isMirror(o) {
		label.SizeBytes = uint64(info.Size())
	}
	encoded, err := blockserver.EncodeLabel(label)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, blockserver.LabelFile), encoded, 0o600); err != nil {
		return err
	}

	record, err := json.Marshal(volumeRecord{
		Version: 2, UID: o.Uid, Name: o.Name, Format: o.Format, Copy: o.Copy, Arriving: o.Arriving, Owner: o.Owner, Disk: o.Disk,
	})
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, volumeFile), append(record, '\n'), 0o600); err != nil {
		return err
	}

	if o.Replication == nil {
		return nil
	}
	return blockserver.CreateKey(dir)
}
