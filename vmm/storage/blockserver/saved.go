package blockserver

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
)

// The versions that a copy loses are appended to a tar archive, because a block server has only descriptors, and users
// have tar. Each entry has the old bytes of one range:
//
//	20261230T071500Z/offset-1048576-length-65536         TIME/offset-BYTES-length-BYTES
//	20261230T071500Z/offset-4194304-length-65536.zeros   an empty entry, for a range of zeros
//
// The archive has no end marker, which tar does not require. An empty file is an empty archive.

const tarBlock = 512

// openSaved opens the archive at a path, and creates it durably if it is missing.
func openSaved(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if !errors.Is(err, os.ErrNotExist) {
		return f, err
	}

	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	if err := durable.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	return os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW, 0)
}

func (f *copyFile) Save(offset, length uint64, data []byte) error {
	if f.saved == nil {
		return diskError(errors.New("there is no file in which to save the version that would be overwritten"))
	}
	entry, err := encodeSaved(time.Now().UTC(), offset, length, data)
	if err != nil {
		return err
	}

	// A user may have emptied the archive, so its size is not remembered.
	var st unix.Stat_t
	if err := unix.Fstat(int(f.saved.Fd()), &st); err != nil {
		return diskError(err)
	}
	end := (st.Size + tarBlock - 1) / tarBlock * tarBlock
	if _, err := f.saved.WriteAt(entry, end); err != nil {
		return diskError(errors.Join(err, f.saved.Truncate(st.Size))) // half an entry would hide the later ones
	}
	return syncFile(f.saved)
}

func encodeSaved(now time.Time, offset, length uint64, data []byte) ([]byte, error) {
	name := fmt.Sprintf("%s/offset-%d-length-%d", now.Format("20060102T150405Z"), offset, length)
	if data == nil {
		name += ".zeros"
	}

	var entry bytes.Buffer
	archive := tar.NewWriter(&entry)
	if err := archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(data)), Mode: 0o600, ModTime: now}); err != nil {
		return nil, err
	}
	if _, err := archive.Write(data); err != nil {
		return nil, err
	}
	err := archive.Flush()
	return entry.Bytes(), err
}
