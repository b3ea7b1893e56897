package templates

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Template is an open template.
type Template struct {
	Name   string
	State  []byte    // of the devices
	Memory shim.File // valid until Close
	memory *os.File
	// checked describes the file of a loaded template after its last use, at which it had the right checksum.
	checked os.FileInfo
}

// Close releases the template, which may be nil.
func (t *Template) Close() {
	if t != nil {
		t.memory.Close()
	}
}

// newTemplate returns a template with its own descriptor of the memory.
func newTemplate(name string, memory *os.File, state []byte) (*Template, error) {
	var st unix.Stat_t
	self, err := os.Readlink("/proc/self") // the pid there may be that of an outer namespace
	if err := cmp.Or(err, unix.Fstat(int(memory.Fd()), &st)); err != nil {
		return nil, err
	}
	fd, err := unix.FcntlInt(memory.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	file := shim.File{Path: fmt.Sprintf("/proc/%s/fd/%d", self, fd), Device: st.Dev, Inode: st.Ino}
	return &Template{Name: name, State: state, Memory: file, memory: os.NewFile(uintptr(fd), name)}, nil
}

// MaxState limits the state of the devices, in bytes.
const MaxState = 16 << 20

const trailerSize = 8 + 4

var errDamaged = errors.New("the file is damaged")

func newMemory() (*os.File, error) {
	fd, err := unix.MemfdCreate("template", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), "template"), nil
}

// checksum returns the checksum of the first size bytes of a file, and copies them unless to is nil.
func checksum(ctx context.Context, from *os.File, size int64, to *os.File) (uint32, error) {
	sum := crc32.NewIEEE()
	err := hostfs.EachBlock(ctx, from, size, func(at int64, b []byte) (err error) {
		if b = b[:max(0, min(int64(len(b)), size-at))]; hostfs.IsZero(b) {
			return nil
		}
		sum.Write(binary.BigEndian.AppendUint64(nil, uint64(at)))
		sum.Write(b)
		if to != nil {
			_, err = to.WriteAt(b, at)
		}
		return err
	})
	return sum.Sum32(), err
}

func writeFile(ctx context.Context, path string, memory *os.File, state []byte) error {
	info, err := memory.Stat()
	if err != nil {
		return err
	}
	end := binary.BigEndian.AppendUint64(state, uint64(info.Size()))
	if _, err := memory.WriteAt(end, info.Size()); err != nil {
		return err
	}
	f, err := durable.Create(path, 0o400)
	if err != nil {
		return err
	}
	defer f.Close()
	size := info.Size() + int64(len(end))
	sum, err := checksum(ctx, memory, size, f.File)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(binary.BigEndian.AppendUint32(nil, sum), size)
	// The user of a VM opens the file through its descriptor. Other users can't enter the directory.
	if err := cmp.Or(err, f.Chmod(0o444)); err != nil {
		return err
	}
	return f.Commit()
}

func readFile(ctx context.Context, path string, sealed bool) (*Template, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	trailer := make([]byte, trailerSize)
	stateEnd := info.Size() - trailerSize
	_, err = f.ReadAt(trailer, stateEnd)
	size := int64(binary.BigEndian.Uint64(trailer))
	if err != nil || size <= 0 || size > stateEnd || stateEnd-size > MaxState {
		return nil, errDamaged
	}
	var copied *os.File
	if sealed {
		if copied, err = newMemory(); err != nil {
			return nil, err
		}
		defer copied.Close()
	}
	state := make([]byte, stateEnd-size)
	_, stateErr := f.ReadAt(state, size)
	switch sum, err := checksum(ctx, f, stateEnd+8, copied); {
	case err != nil:
		return nil, err
	case stateErr != nil || sum != binary.BigEndian.Uint32(trailer[8:]):
		return nil, errDamaged
	case !sealed:
		return newTemplate("", f, state)
	}
	if _, err := unix.FcntlInt(copied.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE|unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL); err != nil {
		return nil, os.NewSyscallError("seal the memory", err)
	}
	return newTemplate("", copied, state)
}
