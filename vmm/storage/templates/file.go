package templates

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Parts are the two parts of a template's memory, each as a file.
type Parts [2]*os.File

// close may be called for missing parts. The files were only read, or are in memory.
func (p Parts) close() {
	for _, file := range p {
		_ = file.Close()
	}
}

// Template is an open template.
type Template struct {
	Name  string
	State []byte // of the devices, and of the memory between the parts
	// Memory has a file for each part, and is valid until Close. A sealed file begins with its part.
	// Otherwise both are the whole file of the template.
	Memory []shim.File
	parts  Parts
	// checked describes the file of a loaded template after its last use, at which it had the right checksum.
	checked os.FileInfo
}

// Close releases the template, which may be nil.
func (t *Template) Close() {
	if t != nil {
		t.parts.close()
	}
}

// newTemplate returns a template with its own descriptors of the parts.
func newTemplate(name string, parts Parts, state []byte) (*Template, error) {
	self, err := os.Readlink("/proc/self") // the pid there may be that of an outer namespace
	if err != nil {
		return nil, err
	}

	t := &Template{Name: name, State: state}
	for i, part := range parts {
		var stat unix.Stat_t
		if err := unix.Fstat(int(part.Fd()), &stat); err != nil {
			t.Close()
			return nil, err
		}
		fd, err := unix.FcntlInt(part.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			t.Close()
			return nil, err
		}

		t.parts[i] = os.NewFile(uintptr(fd), name)
		t.Memory = append(t.Memory, shim.File{Path: fmt.Sprintf("/proc/%s/fd/%d", self, fd), Device: stat.Dev, Inode: stat.Ino})
	}
	return t, nil
}

// MaxState limits Template.State, in bytes.
const MaxState = 128 << 20

// The trailer of a file has the size of the memory, and the checksum of all that precedes the checksum.
const (
	sizeBytes     = 8
	checksumBytes = 4
	trailerSize   = sizeBytes + checksumBytes
)

var errDamaged = errors.New("the file is damaged")

// newParts returns empty files in memory.
func newParts() (parts Parts, _ error) {
	for i := range parts {
		fd, err := unix.MemfdCreate("template", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
		if err != nil {
			parts.close()
			return Parts{}, os.NewSyscallError("memfd_create", err)
		}
		parts[i] = os.NewFile(uintptr(fd), "template")
	}
	return parts, nil
}

// copyShifted makes to end with the content of from, moved by shift bytes. With a negative shift, which must be
// a multiple of 1 MiB, the start of from is left out. Holes stay holes.
func copyShifted(ctx context.Context, to, from *os.File, shift int64) error {
	info, err := from.Stat()
	if err != nil {
		return err
	}
	if err := to.Truncate(info.Size() + shift); err != nil {
		return err
	}

	return hostfs.EachBlock(ctx, vfs.OSFile{File: from}, info.Size(), func(at int64, block []byte) error {
		if at+shift < 0 {
			return nil
		}
		_, err := to.WriteAt(block, at+shift)
		return err
	})
}

// checksum returns the checksum of the first size bytes of a file, and copies them unless to is nil.
func checksum(ctx context.Context, from *os.File, size int64, to *os.File) (uint32, error) {
	sum := crc32.NewIEEE()
	err := hostfs.EachBlock(ctx, vfs.OSFile{File: from}, size, func(at int64, block []byte) error {
		// The last block may reach beyond size, into the stored checksum.
		remaining := max(size-at, 0)
		if int64(len(block)) > remaining {
			block = block[:remaining]
		}
		if hostfs.IsZero(block) {
			return nil
		}

		sum.Write(binary.BigEndian.AppendUint64(nil, uint64(at)))
		sum.Write(block)
		if to == nil {
			return nil
		}
		_, err := to.WriteAt(block, at)
		return err
	})
	return sum.Sum32(), err
}

// writeFile durably creates the file of a template. After a crash, the file is complete or absent.
func writeFile(ctx context.Context, path string, parts Parts, secondAt int64, state []byte) error {
	memory := parts[0]
	if err := copyShifted(ctx, memory, parts[1], secondAt); err != nil {
		return err
	}
	info, err := memory.Stat()
	if err != nil {
		return err
	}
	memoryBytes := info.Size()

	// The state and the size are appended to the memory, so that one pass copies and checksums all three.
	tail := binary.BigEndian.AppendUint64(state, uint64(memoryBytes))
	if _, err := memory.WriteAt(tail, memoryBytes); err != nil {
		return err
	}
	checkedBytes := memoryBytes + int64(len(tail))

	file, err := durable.Create(path, 0o400)
	if err != nil {
		return err
	}
	defer file.Close() // discards the file, unless Commit has synced it

	sum, err := checksum(ctx, memory, checkedBytes, file.File)
	if err != nil {
		return err
	}
	if _, err := file.WriteAt(binary.BigEndian.AppendUint32(nil, sum), checkedBytes); err != nil {
		return err
	}

	// The user of a VM opens the file through its descriptor. Other users can't enter the directory.
	if err := file.Chmod(0o444); err != nil {
		return err
	}
	return file.Commit()
}

// readFile verifies the file of a template, and returns a template without a name whose memory is that file.
func readFile(ctx context.Context, path string) (*Template, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close() // the template has its own descriptor

	state, err := readVerified(ctx, file, nil)
	if err != nil {
		return nil, err
	}
	return newTemplate("", Parts{file, file}, state)
}

// readSealedCopy is like readFile, but each part of the template is a copy that can't be changed. The copies are for
// a hypervisor that opens the memory for writing, and maps each file from its start.
func readSealedCopy(ctx context.Context, path string, secondAt int64) (*Template, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	parts, err := newParts()
	if err != nil {
		return nil, err
	}
	defer parts.close() // the template has its own descriptors

	state, err := readVerified(ctx, file, parts[0])
	if err != nil {
		return nil, err
	}
	if err := copyShifted(ctx, parts[1], parts[0], -secondAt); err != nil {
		return nil, fmt.Errorf("copy the second part of the memory: %w", err)
	}
	if err := parts[0].Truncate(secondAt); err != nil {
		return nil, err
	}

	const allSeals = unix.F_SEAL_WRITE | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_SEAL
	for _, part := range parts {
		if _, err := unix.FcntlInt(part.Fd(), unix.F_ADD_SEALS, allSeals); err != nil {
			return nil, os.NewSyscallError("seal the memory", err)
		}
	}
	return newTemplate("", parts, state)
}

// readVerified checks the file of a template, and returns the state of the devices. If copyTo is not nil, it gets a
// copy of the memory.
func readVerified(ctx context.Context, file, copyTo *os.File) (state []byte, _ error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	stateEnd := info.Size() - trailerSize
	trailer := make([]byte, trailerSize)
	if _, err := file.ReadAt(trailer, stateEnd); err != nil {
		return nil, errDamaged
	}
	memoryBytes := int64(binary.BigEndian.Uint64(trailer))
	storedSum := binary.BigEndian.Uint32(trailer[sizeBytes:])

	isMemoryValid := memoryBytes > 0 && memoryBytes <= stateEnd
	if !isMemoryValid || stateEnd-memoryBytes > MaxState {
		return nil, errDamaged
	}
	state = make([]byte, stateEnd-memoryBytes)
	_, stateErr := file.ReadAt(state, memoryBytes)

	sum, err := checksum(ctx, file, stateEnd+sizeBytes, copyTo)
	if err != nil {
		return nil, err
	}
	if stateErr != nil || sum != storedSum {
		return nil, errDamaged
	}
	if copyTo != nil {
		return state, copyTo.Truncate(memoryBytes)
	}
	return state, nil
}
