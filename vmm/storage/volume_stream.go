package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/shim"
)

// desiredStateTimeout is how long an upload waits for the desired state of its volume.
const desiredStateTimeout = 10 * time.Second

// uploadTarget returns the desired state for a volume whose content is to be uploaded, or nil.
func (v *Volumes) uploadTarget(uid string) *logv1.DesiredVolume {
	v.mu.Lock()
	defer v.mu.Unlock()

	desired := v.desired[uid]
	isRepeated := desired.GetCreated() && v.mayExist(uid) // reserve refuses that without a wait
	if !desired.GetWritten() && !isRepeated {
		return nil
	}
	if desired.Remove || isMirror(desired) {
		return nil
	}
	return desired
}

// awaitUploadTarget is like uploadTarget, and waits for up to desiredStateTimeout.
func (v *Volumes) awaitUploadTarget(ctx context.Context, uid string) (desired *logv1.DesiredVolume) {
	poll(ctx, v.sys, desiredStateTimeout, func() bool {
		desired = v.uploadTarget(uid)
		return desired != nil
	})
	return desired
}

// reserve waits for the desired state for an uploaded volume. Until unreserve is called, only the caller
// can create or open the volume.
func (v *Volumes) reserve(ctx context.Context, uid string) (desired *logv1.DesiredVolume, unreserve func(), err error) {
	if err := CheckUID(uid); err != nil {
		return nil, nil, err
	}
	desired = v.awaitUploadTarget(ctx, uid)
	if desired == nil {
		return nil, nil, fmt.Errorf("%w: this host does not expect the volume yet", ErrTransfer)
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mayExist(uid) || v.busy[uid] != "" {
		return nil, nil, fmt.Errorf("%w: the volume exists already, or is being written", ErrTransfer)
	}
	v.busy[uid] = "the volume is being written"
	return desired, func() { v.unreserve(uid) }, nil
}

// Receive atomically creates a volume from the messages that next returns. The cluster's desired state
// for the volume must arrive within desiredStateTimeout.
//
// The data may be smaller than the volume. A qcow2 image is converted, and the raw data for a directory are its
// archive. hypervisor is as in Archiver, and omissions gets the entries of an archive that are not created.
func (v *Volumes) Receive(ctx context.Context, uid string, hypervisor *shim.User, next nextFunc, omissions *archive.Omissions) error {
	desired, unreserve, err := v.reserve(ctx, uid)
	if err != nil {
		return err
	}
	defer unreserve()

	first, err := next()
	if err != nil {
		return err
	}

	header := first.GetHeader()
	if header == nil {
		return fmt.Errorf("%w: the data have no header", ErrTransfer)
	}

	format := formatOrRaw(header.Format)
	if format == rawFormat && desired.Format == directoryFormat {
		return v.install(desired, v.fillFromArchive(ctx, header, hypervisor, next, omissions.Add))
	}

	isDisk := format == rawFormat || format == qcow2Format
	if !isDisk || desired.Format == directoryFormat || header.SizeMib > desired.SizeMib {
		return mismatchError(header, desired)
	}
	if err := checkContentSize(header); err != nil {
		return err
	}
	size := desiredBytes(desired)
	if err := v.checkSpace(reservedBytes(desired, size)); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrDiskFull, describe(desired), err)
	}

	return v.install(desired, fillFile(func(file vfs.File) error {
		// The header decides, because the guest of a raw disk may have written something that looks like an image.
		if format == qcow2Format {
			return v.receiveQcow2(ctx, osFile(file), size, header, next)
		}
		return receiveChunks(file, uint64(size), header.Bytes, next)
	}))
}

// receiveQcow2 converts the image that follows a header into an empty raw file, which then has size bytes.
func (v *Volumes) receiveQcow2(ctx context.Context, raw *os.File, size int64, header *logv1.VolumeHeader, next nextFunc) error {
	image, err := v.receiveScratch(header, next)
	if err != nil {
		return err
	}
	defer image.Close()

	isImage, err := unpackImage(ctx, image, raw, size, v.checkSpace)
	if err != nil {
		return err
	}
	if !isImage {
		return fmt.Errorf("%w: the data are not a qcow2 image", ErrTransfer)
	}
	return raw.Truncate(size)
}

// receiveScratch returns a temporary file with the data that follow a header.
func (v *Volumes) receiveScratch(header *logv1.VolumeHeader, next nextFunc) (*os.File, error) {
	file, err := CreateScratch(v.root)
	if err != nil {
		return nil, err
	}

	measure := func() *logv1.DiskShortage { return MeasureShortage(v.sys, v.root, nil) }
	if err := receiveChunks(vfs.OSFile{File: file}, header.Bytes, header.Bytes, untilShortage(next, measure)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// fillFromArchive returns the Fill of a directory whose archive follows a header.
func (v *Volumes) fillFromArchive(
	ctx context.Context, header *logv1.VolumeHeader, hypervisor *shim.User, next nextFunc, leftOut func(what, name string),
) Fill {
	return func(sys System, path string) error {
		archive, err := v.receiveScratch(header, next)
		if err != nil {
			return err
		}
		defer archive.Close()

		if err := v.checkSpace(AllocatedBytes(archive)); err != nil {
			return fmt.Errorf("%w: %w", ErrDiskFull, err)
		}

		if err := FillDirectory(sys, path); err != nil {
			return err
		}
		return unpackArchive(ctx, archive, int64(header.Bytes), path, hypervisor, leftOut)
	}
}

// maxFileBytes limits the sizes in a header.
const maxFileBytes = 1 << 47

// checkHeader returns an error unless the data that follow an untrusted header have the desired format, and fit this host.
func (v *Volumes) checkHeader(header *logv1.VolumeHeader, desired *logv1.DesiredVolume) error {
	if header == nil {
		return fmt.Errorf("%w: the data have no header", ErrTransfer)
	}

	format := formatOrRaw(header.Format)
	if format != formatOrRaw(desired.Format) || header.SizeMib > maxFileBytes>>20 {
		return mismatchError(header, desired)
	}
	if err := checkContentSize(header); err != nil {
		return err
	}

	needed := reservedBytes(desired, int64(header.SizeMib)<<20)
	if err := v.checkSpace(needed); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrDiskFull, describe(desired), err)
	}
	return nil
}

func checkContentSize(header *logv1.VolumeHeader) error {
	// The file of a qcow2 image also has metadata, so it may be larger than its disk.
	exceedsDisk := formatOrRaw(header.Format) == rawFormat && header.Bytes > header.SizeMib<<20
	if header.Bytes > maxFileBytes || exceedsDisk {
		return fmt.Errorf("%w: %d bytes are too many for a volume of %d MiB", ErrTransfer, header.Bytes, header.SizeMib)
	}
	return nil
}

func mismatchError(header *logv1.VolumeHeader, desired *logv1.DesiredVolume) error {
	return fmt.Errorf("%w: the data are %v of %d MiB, and the volume should be %v of %d MiB",
		ErrTransfer, formatOrRaw(header.Format), header.SizeMib, desired.Format, desired.SizeMib)
}

// fillFromStream returns the Fill of a disk image whose chunks follow a header.
func fillFromStream(header *logv1.VolumeHeader, next nextFunc) Fill {
	return fillFile(func(file vfs.File) error { return receiveChunks(file, header.SizeMib<<20, header.Bytes, next) })
}

// CheckReadable returns the format of a complete volume, and the VMs that may write to it. For a valid uid, the error
// wraps ErrTransfer.
func (v *Volumes) CheckReadable(uid string) (format logv1.VolumeFormat, writers []string, err error) {
	if err := CheckUID(uid); err != nil {
		return 0, nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	format, err = v.prepareToRead(uid)
	if err != nil {
		return 0, nil, fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	return format, v.writersOf(uid), nil
}

// prepareToRead returns the format of a volume, or why its file can't be read now.
func (v *Volumes) prepareToRead(uid string) (logv1.VolumeFormat, error) {
	current, err := v.inspect(uid)
	if err != nil {
		// An operation that has reserved the volume may not have created its file yet.
		if why := v.whyIncomplete(uid, current); why != "" && !errors.Is(err, ErrShrunk) {
			return 0, fmt.Errorf("%s: %w", why, err)
		}
		return 0, err
	}

	if err := v.checkNotOutdated(uid, current.CopyId); err != nil {
		v.report(uid) // so that an in-sync copy takes over
		return 0, err
	}

	if why := v.whyIncomplete(uid, current); why != "" {
		return 0, errors.New(why)
	}
	return formatOrRaw(current.Format), nil
}

// whyIncomplete returns which operation is still writing a volume, or "". The report may be nil.
func (v *Volumes) whyIncomplete(uid string, current *logv1.VolumeReport) string {
	if current.GetArriving() {
		return "the volume is being copied to this host"
	}
	return v.busy[uid]
}
