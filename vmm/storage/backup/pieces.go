package backup

import (
	"context"
	"runtime"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

const (
	// checkBytes is how much is read between two checks of a view, so that a spoiled backup ends early.
	checkBytes = 64 * hostv1.PieceBytes
	// maxChangedBytes keeps the description of a volume within the limit for a message. It is enough for 32 TiB.
	maxChangedBytes = 8 << 20
)

// sendVolume sends the description and the pieces of a volume, and returns how many bytes it has read.
func (c *capture) sendVolume(ctx context.Context, volume Volume, view view, send sendFunc) (read uint64, _ error) {
	content, err := view.open(ctx)
	if err != nil {
		return 0, err
	}
	description := content.description
	description.Uid = volume.UID
	if len(description.Changed) > maxChangedBytes {
		description.Tracked = false
		description.Changed = nil
	}
	if err := send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Volume{Volume: description}}); err != nil {
		return 0, err
	}

	read, err = content.sendPieces(ctx, c.ReadAll, send)
	if err != nil {
		return 0, err
	}
	if volume.FindShare != nil {
		return read, nil
	}
	if err := c.CheckSize(volume.UID); err != nil {
		return 0, err
	}
	return read, content.check()
}

func (c content) sendPieces(ctx context.Context, readAll bool, send sendFunc) (read uint64, _ error) {
	for index := uint64(0); ; index++ {
		var err error
		index, err = c.nextPiece(index, readAll)
		if err != nil {
			return 0, err
		}
		if index >= c.description.Pieces() || ctx.Err() != nil {
			return read, ctx.Err()
		}

		piece := &hostv1.CapturedPiece{Index: index, Data: make([]byte, c.description.PieceLength(index))}
		if _, err := c.disk.ReadAt(piece.Data, int64(index*hostv1.PieceBytes)); err != nil {
			return 0, err
		}
		read += uint64(len(piece.Data))
		if read%checkBytes == 0 {
			if err := c.check(); err != nil {
				return 0, err
			}
		}

		if hostfs.IsZero(piece.Data) {
			continue
		}
		if err := send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Piece{Piece: piece}}); err != nil {
			return 0, err
		}
	}
}

// nextPiece returns the first piece from an index on that must be read, or an index beyond the content.
func (c content) nextPiece(index uint64, readAll bool) (uint64, error) {
	for index < c.description.Pieces() {
		if !readAll && c.description.IsUnchanged(index) {
			index++
			continue
		}

		data, err := c.disk.SkipHole(int64(index * hostv1.PieceBytes))
		if err != nil {
			return 0, err
		}
		withData := uint64(data) / hostv1.PieceBytes
		if withData <= index {
			break
		}
		index = withData
	}
	return index, nil
}

// lowerDiskPriority lets the requests of guests precede those of this goroutine, if the disk's scheduler has priorities.
// The priority for the CPU stays, because a starved thread would delay the garbage collector, and so the whole daemon.
func lowerDiskPriority() (restore func()) {
	const (
		ofThread   = 1         // IOPRIO_WHO_PROCESS
		lowestFair = 2<<13 | 7 // IOPRIO_CLASS_BE, because the idle class would never finish on a busy disk
	)
	set := func(priority uintptr) { _, _, _ = unix.Syscall(unix.SYS_IOPRIO_SET, ofThread, 0, priority) }

	runtime.LockOSThread()
	before, _, errno := unix.Syscall(unix.SYS_IOPRIO_GET, ofThread, 0, 0)
	if errno != 0 {
		return runtime.UnlockOSThread
	}
	set(lowestFair)
	return func() {
		set(before)
		runtime.UnlockOSThread()
	}
}
