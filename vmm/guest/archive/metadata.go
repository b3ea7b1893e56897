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

// The attributes with the ACL of a file, and with the one that new files in a directory inherit.
const (
	AccessACL  = "system.posix_acl_access"
	DefaultACL = "system.posix_acl_default"
)

// hasOnlyTextACL reports whether an entry has an ACL only as tar's text, which has the user names of another machine.
func hasOnlyTextACL(header *tar.Header) bool {
	records := header.PAXRecords
	lacksAccess := strings.Contains(records["SCHILY.acl.access"], "mask:") && records[attributeRecord+AccessACL] == "" // others equal the mode
	lacksDefault := records["SCHILY.acl.default"] != "" && records[attributeRecord+DefaultACL] == ""
	return lacksAccess || lacksDefault
}

// readAttributes returns the extended attributes of a file as PAX records, except those that describe its place.
func readAttributes(file string) (map[string]string, error) {
	namesSize, err := unix.Llistxattr(file, nil)
	if err != nil || namesSize <= 0 { // some file systems have no attributes
		return nil, nil
	}

	buf := make([]byte, 64<<10) // the limit of Linux for names and values
	n, err := unix.Llistxattr(file, buf)
	if err != nil {
		return nil, fmt.Errorf("list the attributes of %s: %w", file, err)
	}

	names := string(buf[:n])
	records := map[string]string{}
	for name := range strings.SplitSeq(names, "\x00") {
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
	return attribute == "security.selinux" ||
		strings.HasPrefix(attribute, "trusted.overlay.") ||
		strings.HasPrefix(attribute, "com.apple.")
}

func (u *unpacker) setAttributes(f *os.File, header *tar.Header) error {
	for record, value := range header.PAXRecords {
		name, ok := strings.CutPrefix(record, attributeRecord)
		if !ok {
			continue
		}

		err := u.setAttribute(f, name, value)
		if errors.Is(err, errors.ErrUnsupported) {
			u.leaveOut(fmt.Sprintf("the attribute %.80q of", name), header)
			continue
		}
		if err != nil {
			return fmt.Errorf("set the attribute %.80q: %w", name, err)
		}
	}
	return nil
}

// setAttribute returns errors.ErrUnsupported if the options or the file system don't permit the attribute.
func (u *unpacker) setAttribute(f *os.File, name, value string) error {
	isACL := name == AccessACL || name == DefaultACL
	isPermitted := u.Privileged || strings.HasPrefix(name, "user.") || (isACL && u.KeepOwners)
	if !isPermitted {
		return errors.ErrUnsupported
	}
	return unix.Fsetxattr(int(f.Fd()), name, []byte(value), 0)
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
	return inParent(root, name, func(dir int, base string) error {
		return unix.UtimesNanoAt(dir, base, times, unix.AT_SYMLINK_NOFOLLOW)
	})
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

type copyBuffer [32 * holeSize]byte

var (
	hole    [holeSize]byte
	buffers = sync.Pool{New: func() any { return new(copyBuffer) }}
)

// copySparse copies r to an empty file, with holes for blocks of zeros.
func copySparse(f *os.File, r io.Reader) error {
	buf := buffers.Get().(*copyBuffer)
	defer buffers.Put(buf)

	w := sparseWriter{f: f}
	for {
		n, readErr := FillBuffer(r, buf[:])
		if err := w.write(buf[:n]); err != nil {
			return err
		}
		if readErr == io.EOF {
			return w.finish()
		}
		if readErr != nil {
			return readErr
		}
	}
}

// sparseWriter appends to a file, and skips blocks of zeros.
type sparseWriter struct {
	f       *os.File
	size    int64 // of all data so far
	written int64 // the end of the last write, which is below size after a hole
}

// write writes each run of blocks between two holes with one call.
func (w *sparseWriter) write(data []byte) error {
	start := 0
	for start < len(data) {
		end := nextHole(data, start)
		if end > start {
			if _, err := w.f.WriteAt(data[start:end], w.size+int64(start)); err != nil {
				return err
			}
			w.written = w.size + int64(end)
		}
		start = end + holeSize
	}

	w.size += int64(len(data))
	return nil
}

// finish gives a file that ends with a hole its size.
func (w *sparseWriter) finish() error {
	if w.written < w.size {
		return w.f.Truncate(w.size)
	}
	return nil
}

// nextHole returns the offset of the first whole block of zeros from start on, or len(data).
func nextHole(data []byte, start int) int {
	for at := start; at < len(data); at += holeSize {
		if bytes.HasPrefix(data[at:], hole[:]) {
			return at
		}
	}
	return len(data)
}

// FillBuffer reads until buf is full or r returns an error. io.ReadFull would hide an archive that ends early.
func FillBuffer(r io.Reader, buf []byte) (filled int, err error) {
	for filled < len(buf) && err == nil {
		var n int
		n, err = r.Read(buf[filled:])
		filled += n
	}
	return filled, err
}
