package archive

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// attributeRecord begins the PAX record of an extended attribute.
const attributeRecord = "SCHILY.xattr."

// readAttributes returns the extended attributes of a file as PAX records, except those that describe its place.
func readAttributes(file string) (map[string]string, error) {
	if n, err := unix.Llistxattr(file, nil); n <= 0 || err != nil { // some file systems have no attributes
		return nil, nil
	}
	buf := make([]byte, 64<<10) // the limit of Linux for names and values
	n, err := unix.Llistxattr(file, buf)
	if err != nil {
		return nil, fmt.Errorf("list the attributes of %s: %w", file, err)
	}

	records := map[string]string{}
	for name := range strings.SplitSeq(string(buf[:n]), "\x00") {
		if name == "" || describesPlace(name) {
			continue
		}
		n, err := unix.Lgetxattr(file, name, buf)
		if err != nil {
			return nil, fmt.Errorf("read the attribute %s of %s: %w", name, file, err)
		}
		records[attributeRecord+name] = string(buf[:n])
	}
	return records, nil
}

// describesPlace reports whether an attribute has a meaning only on the file's own system.
func describesPlace(attribute string) bool {
	return attribute == "security.selinux" || strings.HasPrefix(attribute, "trusted.overlay.") || strings.HasPrefix(attribute, "com.apple.")
}

func (u *unpacker) setAttributes(f *os.File, h *tar.Header) error {
	for record, value := range h.PAXRecords {
		name, ok := strings.CutPrefix(record, attributeRecord)
		if !ok {
			continue
		}
		err := errors.ErrUnsupported
		if u.Privileged || strings.HasPrefix(name, "user.") {
			err = unix.Fsetxattr(int(f.Fd()), name, []byte(value), 0)
		}
		if errors.Is(err, errors.ErrUnsupported) {
			u.leaveOut(fmt.Sprintf("the attribute %.80q of", name), h)
		} else if err != nil {
			return fmt.Errorf("set the attribute %.80q: %w", name, err)
		}
	}
	return nil
}

func (u *unpacker) leaveOut(what string, h *tar.Header) {
	if u.LeftOut != nil {
		u.LeftOut(what, h.Name)
	}
}

// setTime sets the modification time of a file, or of a symbolic link itself.
func setTime(root *os.Root, name string, modified time.Time) error {
	accessed := unix.NsecToTimespec(time.Now().UnixNano())
	times := []unix.Timespec{accessed, {Sec: modified.Unix(), Nsec: int64(modified.Nanosecond())}}
	return inParent(root, name, func(dir int, base string) error { return unix.UtimesNanoAt(dir, base, times, unix.AT_SYMLINK_NOFOLLOW) })
}

// inParent calls do with the directory of a file, for system calls that os.Root lacks.
func inParent(root *os.Root, name string, do func(dir int, base string) error) error {
	dir, err := root.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return do(int(dir.Fd()), filepath.Base(name))
}

const holeSize = 4096

var (
	hole    [holeSize]byte
	buffers = sync.Pool{New: func() any { return new([32 * holeSize]byte) }}
)

// copySparse writes an empty file, with holes for blocks of zeros.
func copySparse(f *os.File, r io.Reader) error {
	buf := buffers.Get().(*[32 * holeSize]byte)
	defer buffers.Put(buf)

	var size int64    // of all that was read
	var written int64 // the end of the last write, which is below size after a hole
	for {
		n, err := fillBuffer(r, buf[:])
		for start := 0; start < n; {
			end := start
			for end < n && !bytes.HasPrefix(buf[end:n], hole[:]) {
				end = min(end+holeSize, n)
			}
			if end > start {
				if _, err := f.WriteAt(buf[start:end], size+int64(start)); err != nil {
					return err
				}
				written = size + int64(end)
			}
			start = end + holeSize
		}
		size += int64(n)

		switch {
		case err == io.EOF && written < size:
			return f.Truncate(size)
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		}
	}
}

// fillBuffer reads until buf is full or r returns an error. io.ReadFull would hide an archive that ends early.
func fillBuffer(r io.Reader, buf []byte) (filled int, err error) {
	for filled < len(buf) && err == nil {
		var n int
		n, err = r.Read(buf[filled:])
		filled += n
	}
	return filled, err
}
