package storage

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// In an offline move, the target pulls each volume as a stream of VolumeData:
//
//	a file                            as SendDisk sends it
//	a directory                       a header with that format, and then as SendDirectory sends it
//	a volume that has never existed   only an end

// HandOver checks and labels the volumes of a VM that has stopped for a move, and returns them.
func (v *Volumes) HandOver(assignment *logv1.Assignment) ([]OpenVolume, error) {
	list := VolumesOf(assignment)
	for i, mount := range assignment.Volumes {
		isCreated, err := v.checkMovable(mount.GetVolume())
		if err != nil {
			return nil, fmt.Errorf("disk %s: %w", mount.Disk, err)
		}
		list[i].Created = isCreated
	}
	return list, v.Claim(assignment.Volumes)
}

// checkMovable reconciles a volume, and returns why it can't be sent now. isCreated is false for an own disk that
// no start has created yet.
func (v *Volumes) checkMovable(assigned *logv1.DesiredVolume) (isCreated bool, err error) {
	if err := CheckUID(assigned.GetUid()); err != nil {
		return false, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	desired := v.newestDesired(assigned)
	switch {
	case v.busy[desired.Uid] != "":
		return false, errors.New(v.busy[desired.Uid])
	case v.isOpen(desired.Uid):
		return false, errors.New("a VM still has the volume open")
	case v.isNew(desired) && desired.TakeOver != "":
		return false, fmt.Errorf("%s was not taken over yet", desired.TakeOver)
	case v.isNew(desired) && desired.Owner != "":
		return false, nil
	}

	if err := v.ensure(desired); err != nil {
		return false, err
	}
	return true, v.checkUnused(desired.Uid)
}

// Export writes a volume that HandOver has returned. verify is called before the end is written, and returns an error if
// the handover has ended.
func (v *Volumes) Export(ctx context.Context, volume OpenVolume, isNix bool, w io.Writer, verify func() error) error {
	send := partWriter(w)
	if !volume.Created {
		return send(newChunkSum().endMessage())
	}

	format, err := v.checkExportable(volume.Volume, verify)
	if err != nil {
		return err
	}
	checkAgain := func() error {
		_, err := v.checkExportable(volume.Volume, verify)
		return err
	}

	path := v.DiskPath(volume.Volume)
	if format != directoryFormat {
		return SendDisk(ctx, v.sys, path, checkAgain, send)
	}

	if err := send(headerPart(&logv1.VolumeHeader{Format: format})); err != nil {
		return err
	}
	return v.sys.SendDirectory(ctx, path, isNix, w, checkAgain)
}

// checkExportable returns the format of a volume, or an error if the volume is not readable, has a writer, or fails verify.
func (v *Volumes) checkExportable(uid string, verify func() error) (logv1.VolumeFormat, error) {
	format, writers, err := v.CheckReadable(uid)
	if err != nil {
		return 0, err
	}
	if len(writers) > 0 {
		return 0, ErrWritten
	}
	return format, verify()
}

// Import atomically creates an arriving volume from the stream of Export.
func (v *Volumes) Import(desired *logv1.DesiredVolume, r io.Reader, runner *NixDirectory) error {
	buffered := bufio.NewReader(r)
	next := partReader(buffered)
	first, err := next()
	if err != nil {
		return err
	}
	hasNeverExisted := first.GetEnd() != nil && !desired.Created
	if hasNeverExisted {
		return nil
	}

	header := first.GetHeader()
	if err := v.checkHeader(header, desired); err != nil {
		return err
	}
	if err := v.reserveArrival(desired); err != nil {
		return err
	}
	defer v.finishArrival(desired)

	if desired.Format != directoryFormat {
		return v.install(desired, fillFromStream(header, next))
	}
	return v.install(desired, func(sys System, path string) error {
		if err := FillDirectory(sys, path); err != nil {
			return err
		}
		return sys.ReceiveDirectory(path, buffered, runner)
	})
}

func (v *Volumes) reserveArrival(desired *logv1.DesiredVolume) error {
	if err := CheckUID(desired.Uid); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	if why := v.busy[desired.Uid]; why != "" {
		return errors.New(why)
	}
	if err := v.prepareArrival(desired); err != nil {
		return err
	}
	v.busy[desired.Uid] = "the volume is being copied to this host"
	return nil
}

// finishArrival ends the reservation. If the move has ended meanwhile, the cluster may already have seen the copy as
// removed, so no desired state would remove it.
func (v *Volumes) finishArrival(desired *logv1.DesiredVolume) {
	v.mu.Lock()
	isListNewer := v.revision >= desired.CopyId
	hasMoveEnded := isListNewer && v.desired[desired.Uid].GetCopyId() != desired.CopyId
	if hasMoveEnded && v.mayExist(desired.Uid) {
		warnIfError(v.log, "failed to remove the copy of a move that has ended", v.discard(desired.Uid))
	}
	v.mu.Unlock()

	v.unreserve(desired.Uid)
}
