package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// orderTimeout is how long an upload waits for the cluster's order for its volume.
const orderTimeout = 10 * time.Second

// uploadOrder returns the order for a volume whose content is to be uploaded, or nil.
func (v *Volumes) uploadOrder(uid string) *logv1.VolumeOrder {
	v.mu.Lock()
	defer v.mu.Unlock()
	o := v.orders[uid]
	if !o.GetWritten() || o.Remove || isMirror(o) {
		return nil
	}
	return o
}

// reserve waits for the order for an uploaded volume. Until done is called, only the caller
// can create or open the volume.
func (v *Volumes) reserve(ctx context.Context, uid string) (o *logv1.VolumeOrder, done func(), err error) {
	if err := CheckUID(uid); err != nil {
		return nil, nil, err
	}
	o = v.uploadOrder(uid)
	for end := time.Now().Add(orderTimeout); o == nil && ctx.Err() == nil && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		o = v.uploadOrder(uid)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case o == nil:
		return nil, nil, fmt.Errorf("%w: this host does not expect the volume yet", ErrTransfer)
	case v.exists(uid), v.busy[uid] != "":
		return nil, nil, fmt.Errorf("%w: the volume exists already, or is being written", ErrTransfer)
	}
	v.busy[uid] = "the volume is being written"
	return o, func() { v.unreserve(uid) }, nil
}

// unreserve ends a reservation, applies the order that may have waited for it, and reports the volume.
func (v *Volumes) unreserve(uid string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.busy, uid)
	v.applyOrders(uid)
	v.publish(false)
}

// Receive atomically creates a volume from the messages that next returns. The cluster's order
// for the volume must arrive within orderTimeout.
func (v *Volumes) Receive(ctx context.Context, uid string, next func() (*logv1.VolumeData, error)) error {
	o, done, err := v.reserve(ctx, uid)
	if err != nil {
		return err
	}
	defer done()
	first, err := next()
	if err != nil {
		return err
	}
	header := first.GetHeader()
	if header != nil && header.SizeMib != o.SizeMib {
		return mismatchError(header, o)
	}
	if o.Format == directoryFormat {
		return fmt.Errorf("%w: the %s is a directory", ErrTransfer, describe(o))
	}
	if err := v.checkHeader(header, o); err != nil {
		return err
	}
	return v.install(o, fillFile(func(f *os.File) error { return receiveVolume(f, header, next) }))
}

// maxFileBytes limits the sizes in a header.
const maxFileBytes = 1 << 47

// checkHeader returns an error unless the data that follow an untrusted header have the format of an order, and fit this host.
func (v *Volumes) checkHeader(header *logv1.VolumeHeader, o *logv1.VolumeOrder) error {
	const raw = logv1.VolumeFormat_VOLUME_FORMAT_RAW
	format := max(header.GetFormat(), raw)
	switch {
	case header == nil:
		return fmt.Errorf("%w: the data have no header", ErrTransfer)
	case format != max(o.Format, raw), header.SizeMib > maxFileBytes>>20:
		return mismatchError(header, o)
	case header.Bytes > maxFileBytes, format == raw && header.Bytes > header.SizeMib<<20:
		return fmt.Errorf("%w: %[3]d bytes are too many for a volume of %[2]d MiB", ErrTransfer, header.SizeMib, header.Bytes)
	}

	if err := v.checkSpace(reservedBytes(o, int64(header.SizeMib)<<20)); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrDiskFull, describe(o), err)
	}
	return nil
}

func mismatchError(header *logv1.VolumeHeader, o *logv1.VolumeOrder) error {
	format := max(header.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW)
	return fmt.Errorf("%w: the data are %v of %d MiB, and the volume should be %v of %d MiB", ErrTransfer, format, header.SizeMib, o.Format, o.SizeMib)
}

// receiveVolume writes the incoming chunks to f, and verifies their checksum and the size of a qcow2
// image.
func receiveVolume(f *os.File, header *logv1.VolumeHeader, next func() (*logv1.VolumeData, error)) error {
	size := header.Bytes
	if header.Format != logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		size = header.SizeMib << 20
	}
	if err := receiveChunks(f, size, header.Bytes, next); err != nil {
		return err
	}
	if header.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		if n, err := qcow2.Size(f); err != nil || uint64(n) != header.SizeMib<<20 {
			return fmt.Errorf("%w: the data are not a qcow2 image of %d MiB: %v", ErrTransfer, header.SizeMib, err)
		}
	}
	return nil
}

// CheckReadable returns the format of a complete volume, and the VMs that may write to it.
func (v *Volumes) CheckReadable(uid string) (format logv1.VolumeFormat, writers []string, err error) {
	if err := CheckUID(uid); err != nil {
		return 0, nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	current, err := v.inspect(uid)
	for by, writes := range v.open[uid] {
		if writes {
			writers = append(writers, by)
		}
	}
	why := v.busy[uid]
	if errors.Is(err, ErrShrunk) {
		return 0, nil, fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	if err == nil {
		if err := v.checkNotOutdated(uid, current.Copy); err != nil {
			v.report(uid) // so that an in-sync copy takes over
			return 0, nil, fmt.Errorf("%w: %w", ErrTransfer, err)
		}
	}
	if r, e := v.readRecord(uid); e == nil && err == nil {
		err = v.finishConversion(r)
	}
	if current.GetArriving() {
		why = "the volume is being copied to this host"
	}
	if err != nil || why != "" {
		return 0, nil, fmt.Errorf("%w: %s: %w", ErrTransfer, why, err)
	}
	return max(current.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW), writers, nil
}
