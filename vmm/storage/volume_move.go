package storage

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// In an offline move, the target pulls each volume as a stream of VolumeData:
//
//	a file                            as SendDisk sends it
//	a directory                       a header with that format, and then as SendDirectory sends it
//	a volume that has never existed   only an end

// HandOver checks and labels the volumes of a VM that has stopped for a move, and returns them.
func (v *Volumes) HandOver(a *logv1.Assignment) ([]OpenVolume, error) {
	list := VolumesOf(a)
	for i, m := range a.Volumes {
		isMade, err := v.checkMovable(m.GetVolume())
		if err != nil {
			return nil, fmt.Errorf("disk %s: %w", m.Disk, err)
		}
		list[i].Made = isMade
	}
	return list, v.Claim(a.Volumes)
}

func (v *Volumes) checkMovable(assigned *logv1.VolumeOrder) (isMade bool, err error) {
	if err := CheckUID(assigned.GetUid()); err != nil {
		return false, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	o := v.newestOrder(assigned)
	switch {
	case v.busy[o.Uid] != "":
		return false, errors.New(v.busy[o.Uid])
	case v.isOpen(o.Uid):
		return false, errors.New("a VM still has the volume open")
	case v.isNew(o) && o.TakeOver != "":
		return false, fmt.Errorf("%s was not taken over yet", o.TakeOver)
	case v.isNew(o) && o.Owner != "":
		return false, nil
	}

	if err := v.ensure(o); err != nil {
		return false, err
	}
	return true, v.checkUnused(o.Uid)
}

// Export writes a volume that HandOver has returned. verify is called before the end is written, and returns an error if
// the handover has ended.
func (v *Volumes) Export(ctx context.Context, volume OpenVolume, isNix bool, w io.Writer, verify func() error) error {
	send := partWriter(w)
	if !volume.Made {
		return send(newDataSum().endMessage())
	}

	var format logv1.VolumeFormat
	checkUnchanged := func() error {
		found, writers, err := v.CheckReadable(volume.Volume)
		if err != nil {
			return err
		}
		if len(writers) > 0 {
			return ErrWritten
		}
		format = found
		return verify()
	}
	if err := checkUnchanged(); err != nil {
		return err
	}

	path := v.DiskPath(volume.Volume)
	if format != directoryFormat {
		return SendDisk(ctx, path, format, checkUnchanged, send)
	}
	header := &logv1.VolumeHeader{Format: format}
	if err := send(&logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: header}}); err != nil {
		return err
	}
	return SendDirectory(ctx, path, isNix, w, checkUnchanged)
}

// Import atomically creates an arriving volume from the stream of Export.
func (v *Volumes) Import(o *logv1.VolumeOrder, r io.Reader, runner *NixDirectory) error {
	buffered := bufio.NewReader(r)
	next := partReader(buffered)
	first, err := next()
	if err != nil {
		return err
	}
	if first.GetEnd() != nil && !o.Made {
		return nil
	}

	header := first.GetHeader()
	if err := v.checkHeader(header, o); err != nil {
		return err
	}
	if err := v.reserveArrival(o); err != nil {
		return err
	}
	defer v.finishArrival(o)

	if o.Format != directoryFormat {
		return v.install(o, fillFile(func(f *os.File) error { return receiveVolume(f, header, next) }))
	}
	return v.install(o, func(path string) error {
		if err := FillDirectory(path); err != nil {
			return err
		}
		return ReceiveDirectory(path, buffered, runner)
	})
}

func (v *Volumes) reserveArrival(o *logv1.VolumeOrder) error {
	if err := CheckUID(o.Uid); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	if why := v.busy[o.Uid]; why != "" {
		return errors.New(why)
	}
	if err := v.prepareArrival(o); err != nil {
		return err
	}
	v.busy[o.Uid] = "the volume is being copied to this host"
	return nil
}

// finishArrival ends the reservation. If the move has ended meanwhile, the cluster may already have seen the copy as
// removed, so no order would remove it.
func (v *Volumes) finishArrival(o *logv1.VolumeOrder) {
	v.mu.Lock()
	isOrdered := v.revision < o.Copy || v.orders[o.Uid].GetCopy() == o.Copy
	if !isOrdered && v.exists(o.Uid) {
		warnIfError(v.log, "failed to remove the copy of a move that has ended", v.discard(o.Uid))
	}
	v.mu.Unlock()

	v.unreserve(o.Uid)
}
