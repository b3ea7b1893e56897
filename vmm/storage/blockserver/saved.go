package blockserver

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// The versions that a copy loses are appended to a tar archive, because a block server has only descriptors, and users
// have tar. Each entry has the old bytes of one range:
//
//	20261230T071500Z/offset-1048576-length-65536         TIME/offset-BYTES-length-BYTES
//	20261230T071500Z/offset-4194304-length-65536.zeros   an empty entry, for a range of zeros
//
// A name ends with ".unconfirmed" until its entry is synced, because tar has no checksum that would show torn data.
// After a crash, a complete entry may keep that ending too.
//
// The archive has no end marker, which tar does not require. An empty file is an empty archive.

const (
	tarBlock = 512
	maxEntry = tarBlock + nbd.MaxData

	unconfirmedSuffix = ".unconfirmed"
	// inEachName is a part of the name of each entry.
	inEachName = "Z/offset-"
)

// OpenSaved opens the archive at a path, and durably creates it and its directory if they are missing.
func OpenSaved(fsys vfs.FS, path string) (vfs.File, error) {
	dir := filepath.Dir(path)
	if err := fsys.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := fsys.Open(path, os.O_CREATE|unix.O_NOFOLLOW)
	if err != nil {
		return nil, err
	}

	// Existing names need the syncs too, because the daemon that has created them may have been killed.
	if err := errors.Join(fsys.SyncDir(dir), fsys.SyncDir(filepath.Dir(dir))); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// SaveBeforeImage appends the old content of a range to the archive. Nil data are zeros. The entry is durable before the caller
// overwrites the range, so a power cut can't take both versions.
func (f *copyFile) SaveBeforeImage(offset, length uint64, data []byte) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if f.saved == nil {
		return diskError(errors.New("there is no file in which to save the version that would be overwritten"))
	}

	end, err := f.endOfSaved()
	if err != nil {
		return err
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

	now := time.Now().UTC()
	name := fmt.Sprintf("%s/offset-%d-length-%d", now.Format("20060102T150405Z"), offset, length)
	if data == nil {
		name += ".zeros"
	}
	return f.writeEntry(end, tar.Header{Name: name, Size: int64(len(data)), Mode: 0o600, ModTime: now}, data)
}

// writeEntry durably writes an entry at the end of the archive.
func (f *copyFile) writeEntry(end int64, header tar.Header, data []byte) error {
	confirmed, err := encodeHeader(header)
	if err != nil {
		return err
	}
	header.Name += unconfirmedSuffix
	unconfirmed, err := encodeHeader(header)
	if err != nil {
		return err
	}
	padding := make([]byte, wholeBlocks(header.Size)-header.Size)
	entry := slices.Concat(unconfirmed, data, padding)

	f.savedBytes = 0 // a failure may leave a torn entry of the full length
	if _, err := f.saved.WriteAt(entry, end); err != nil {
		return diskError(err)
	}
	if err := syncFile(f.saved); err != nil {
		return err
	}
	f.savedBytes = end + int64(len(entry))

	_, _ = f.saved.WriteAt(confirmed, end) // the data are safe under either name
	return nil
}

// endOfSaved returns the offset for the next entry. It removes half an entry, which would hide all later ones from tar.
func (f *copyFile) endOfSaved() (int64, error) {
	info, err := f.saved.Info()
	if err != nil {
		return 0, diskError(err)
	}

	// The size is unknown at the first call and after a failure, and differs after a user has emptied the archive.
	if f.savedBytes != 0 && info.Size == f.savedBytes {
		return info.Size, nil
	}

	if err := settleFile(f.saved); err != nil {
		return 0, err
	}
	end, err := lengthToKeep(io.NewSectionReader(f.saved, 0, info.Size))
	if err != nil {
		return 0, diskError(err)
	}
	if end >= info.Size {
		return end, nil
	}

	// Without the sync, a power cut could mix the removed entry with the next one.
	if err := f.saved.Truncate(end); err != nil {
		return 0, diskError(err)
	}
	return end, syncFile(f.saved)
}

// lengthToKeep returns the length of an archive without a torn entry at its end. A damaged archive is kept whole,
// because a user may still find data in it.
func lengthToKeep(file *io.SectionReader) (int64, error) {
	end, err := completeLength(file)
	if err != nil {
		return 0, err
	}
	if file.Size()-end > maxEntry {
		return wholeBlocks(file.Size()), nil
	}

	rest, err := io.ReadAll(io.NewSectionReader(file, end, maxEntry))
	if err != nil {
		return 0, err
	}
	if isDamage(rest) {
		return wholeBlocks(file.Size()), nil
	}
	return end, nil
}

// isDamage reports whether no crash explains the bytes after the complete entries. A crash tears only the last entry,
// and leaves its header either valid or zero.
func isDamage(rest []byte) bool {
	if len(rest) < tarBlock {
		return false
	}
	_, err := tar.NewReader(bytes.NewReader(rest[:tarBlock])).Next()
	if err == nil { // the rest is the data of a guest, which may look like anything
		return false
	}
	hasLaterEntry := bytes.Contains(rest[tarBlock:], []byte(inEachName))
	return errors.Is(err, tar.ErrHeader) || hasLaterEntry
}

// completeLength returns the length of the complete entries at the start of an archive.
func completeLength(file *io.SectionReader) (length int64, _ error) {
	archive := tar.NewReader(file)
	for {
		header, err := archive.Next()
		isEnd := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, tar.ErrHeader)
		if isEnd {
			return length, nil
		}
		if err != nil { // complete entries may follow a block that can't be read
			return 0, err
		}

		start, _ := file.Seek(0, io.SeekCurrent) // never fails
		end := start + wholeBlocks(header.Size)
		if end > file.Size() {
			return length, nil
		}
		length = end
	}
}

func wholeBlocks(bytes int64) int64 { return (bytes + tarBlock - 1) / tarBlock * tarBlock }

// encodeHeader returns one block, because the names of entries have less than 100 bytes.
func encodeHeader(header tar.Header) ([]byte, error) {
	var block bytes.Buffer
	err := tar.NewWriter(&block).WriteHeader(&header)
	return block.Bytes(), err
}
