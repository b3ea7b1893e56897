package blockserver

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// The versions that a copy loses are appended to a tar archive, because a block server has only descriptors, and users
// have tar. Each entry has the old bytes of one range:
//
//	20261230T071500Z/offset-1048576-length-65536         TIME/offset-BYTES-length-BYTES
//	20261230T071500Z/offset-4194304-length-65536.zeros   an empty entry, for a range of zeros
//
// The archive has no end marker, which tar does not require. An empty file is an empty archive.

const (
	tarBlock = 512
	maxEntry = tarBlock + nbd.MaxData
)

// OpenSaved opens the archive at a path, and creates it durably if it is missing.
func OpenSaved(fsys vfs.FS, path string) (vfs.File, error) {
	f, err := fsys.Open(path, unix.O_NOFOLLOW)
	if !errors.Is(err, os.ErrNotExist) {
		return f, err
	}

	if err := durable.MkdirAllIn(fsys, filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	if err := durable.WriteFileIn(fsys, path, nil, 0o600); err != nil {
		return nil, err
	}
	return fsys.Open(path, unix.O_NOFOLLOW)
}

// Save appends the old content of a range to the archive. Nil data are zeros. The entry is durable before the caller
// overwrites the range, so a power cut can't take both versions.
func (f *copyFile) Save(offset, length uint64, data []byte) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if f.saved == nil {
		return diskError(errors.New("there is no file in which to save the version that would be overwritten"))
	}
	entry, err := encodeSaved(time.Now().UTC(), offset, length, data)
	if err != nil {
		return err
	}

	end, err := f.endOfSaved()
	if err != nil {
		return diskError(err)
	}

	// Without a limit, a hostile writer could fill the disk of this host.
	size, err := f.Size()
	if err != nil {
		return err
	}
	if uint64(end) > 2*size+maxEntry {
		return diskError(errors.New("the saved regions have twice the size of the volume; " +
			"'blixard disk list --orphaned' shows what to delete"))
	}

	if _, err := f.saved.WriteAt(entry, end); err != nil {
		return diskError(err)
	}
	f.savedBytes = end + int64(len(entry))
	return syncFile(f.saved)
}

// endOfSaved returns the offset for the next entry. It removes half an entry, which would hide all later ones from tar.
func (f *copyFile) endOfSaved() (int64, error) {
	info, err := f.saved.Info()
	if err != nil {
		return 0, err
	}

	// The size differs at the first call, after a failure, and after a user has emptied the archive.
	if info.Size == f.savedBytes {
		return info.Size, nil
	}

	end := completeLength(io.NewSectionReader(f.saved, 0, info.Size))

	// A crash tears only the last entry. A longer rest is damage, after which a user may still find data.
	if info.Size-end > maxEntry {
		return wholeBlocks(info.Size), nil
	}
	return end, f.saved.Truncate(end)
}

// completeLength returns the length of the complete entries at the start of an archive.
func completeLength(file *io.SectionReader) (length int64) {
	archive := tar.NewReader(file)
	for {
		header, err := archive.Next()
		if err != nil {
			return length
		}

		start, _ := file.Seek(0, io.SeekCurrent) // never fails
		end := start + wholeBlocks(header.Size)
		if end > file.Size() {
			return length
		}
		length = end
	}
}

func wholeBlocks(bytes int64) int64 { return (bytes + tarBlock - 1) / tarBlock * tarBlock }

func encodeSaved(now time.Time, offset, length uint64, data []byte) ([]byte, error) {
	name := fmt.Sprintf("%s/offset-%d-length-%d", now.Format("20060102T150405Z"), offset, length)
	if data == nil {
		name += ".zeros"
	}

	var entry bytes.Buffer
	archive := tar.NewWriter(&entry)
	header := &tar.Header{Name: name, Size: int64(len(data)), Mode: 0o600, ModTime: now}
	if err := archive.WriteHeader(header); err != nil {
		return nil, err
	}
	if _, err := archive.Write(data); err != nil {
		return nil, err
	}

	// Flush pads the entry. Close would add an end marker.
	err := archive.Flush()
	return entry.Bytes(), err
}
