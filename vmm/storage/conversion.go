package storage

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A block server serves only raw files, so a qcow2 volume is converted when it gets copies. Each step is durable
// before the next one begins:
//
//	step                               after a crash
//	1. write disk.raw                  the volume is still qcow2, and the conversion starts again
//	2. reset the size in the label     the same
//	3. store RAW in volume.json        Recover does step 4
//	4. rename disk.raw to disk         the volume is raw

// convertedDisk is the complete raw file of a conversion. The file replaces the disk once the record has the format RAW.
const convertedDisk = "disk.raw"

func (v *Volumes) convertedPath(uid string) string { return filepath.Join(v.dirOf(uid), convertedDisk) }

// AwaitConversions converts the volumes of a starting VM to raw, or to one copy, if their orders require that.
// It returns only the error of ctx, because Acquire reports a failed conversion.
func (v *Volumes) AwaitConversions(ctx context.Context, mounts []*logv1.VolumeConfig) error {
	for _, mount := range mounts {
		v.awaitEndOfReplication(ctx, mount.GetVolume())

		done := v.ensureConversion(mount.GetVolume())
		if done == nil {
			continue
		}
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// ensureConversion starts the conversion of a volume if it needs one, and returns a channel that is closed at the end.
// The channel is nil if no conversion runs.
func (v *Volumes) ensureConversion(assigned *logv1.VolumeOrder) <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()

	order := v.newestOrder(assigned)
	if order.GetReplication() != nil && v.Has(order.Uid) {
		_ = v.ensureCopy(order) // Acquire repeats the call
	}
	return v.conversions[order.GetUid()]
}

// startConversion converts an unused qcow2 volume to raw in the background, or returns why the last attempt has failed.
func (v *Volumes) startConversion(record volumeRecord) error {
	if err := v.ctx.Err(); err != nil {
		return err
	}
	if err := v.conversionErrors[record.UID]; err != nil {
		return err
	}
	if err := v.checkNoHypervisor(record.UID); err != nil {
		return err
	}

	done := make(chan struct{})
	v.busy[record.UID] = "the volume is being converted to raw"
	v.conversions[record.UID] = done
	go func() {
		defer close(done)
		v.runConversion(record)
	}()
	return nil
}

// runConversion converts a reserved volume, and ends the reservation. The caller does not hold the lock.
func (v *Volumes) runConversion(record volumeRecord) {
	uid := record.UID
	err := v.writeConverted(uid)

	v.mu.Lock()
	defer v.mu.Unlock()

	if err == nil {
		err = v.commitConversion(record)
	}
	if err != nil {
		v.conversionErrors[uid] = WrapDiskFull(fmt.Errorf("convert the volume to raw: %w", err), ErrDiskFull)
	}

	// Applying the order again does the last step, and records the size of the new file.
	delete(v.busy, uid)
	delete(v.conversions, uid)
	v.applyOrders(uid)
	v.publishIfChanged()
}

// writeConverted durably writes the content of a qcow2 volume to convertedDisk.
func (v *Volumes) writeConverted(uid string) error {
	current, err := v.inspect(uid)
	if err != nil {
		return err
	}
	image, err := os.OpenFile(v.DiskPath(uid), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer image.Close()

	raw, err := durable.Create(v.convertedPath(uid), 0o600)
	if err != nil {
		return err
	}
	defer raw.Close() // discards the file, unless Commit has synced it

	if err := v.unpackVolume(v.ctx, image, raw.File, int64(current.SizeMib)<<20); err != nil {
		return err
	}
	return raw.Commit()
}

// unpackVolume converts a qcow2 image into an empty raw file, which then has size bytes.
func (v *Volumes) unpackVolume(ctx context.Context, image, raw *os.File, size int64) error {
	// Without the check of the space, each retry would fill the disk under other guests.
	isImage, err := unpackImage(ctx, image, raw, size, v.checkSpace)
	if err != nil {
		return err
	}
	if !isImage {
		return fmt.Errorf("%s is not a qcow2 image", image.Name())
	}
	return raw.Truncate(size)
}

// commitConversion makes convertedDisk the data of a volume.
func (v *Volumes) commitConversion(record volumeRecord) error {
	// The size goes first. The raw file may be smaller than the image, and would count as shrunk after a crash.
	if err := v.storeSize(record.UID, 0); err != nil {
		return err
	}

	record.Format = rawFormat
	return vmdir.WriteJSON(v.dirOf(record.UID), volumeFile, record)
}

// finishConversion does the last step of a conversion, also after a crash.
func (v *Volumes) finishConversion(record volumeRecord) error {
	converted := v.convertedPath(record.UID)
	if record.Format == qcow2Format || !hostfs.Exists(converted) {
		return nil
	}
	return durable.Rename(converted, v.DiskPath(record.UID))
}

// isRaw reports whether a volume's file is raw. After a conversion, the record changes before the file.
func (v *Volumes) isRaw(record volumeRecord) bool {
	return record.Format != qcow2Format && !hostfs.Exists(v.convertedPath(record.UID))
}
