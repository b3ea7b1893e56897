package spawn

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// step is a call as the assembly reads it.
type step struct {
	number     uintptr
	args       [5]uintptr
	isOptional uintptr
	skipBytes  uintptr // after the result 0
	// The process reports these two fields after a failure.
	index, errno uintptr
}

const (
	pageBytes   = 4096
	wordBytes   = 8
	stepBytes   = int(unsafe.Sizeof(step{}))
	reportBytes = 2 * wordBytes

	// imageBytes exceeds what Linux accepts as arguments and environment. Only the written pages use memory.
	imageBytes = 7 << 20
	// endOfAddresses is the end of a process's memory on amd64.
	endOfAddresses = 1<<47 - pageBytes
)

// image is a script outside of Go's heap: its steps, followed by the data to which they point.
type image struct {
	memory []byte
	used   int
	shared []byte // the pidPage
	report int    // a descriptor
	err    error  // of the first argument that can't be stored
}

// mapImage returns an empty image. The caller unmaps it.
func mapImage(report int) (*image, error) {
	const access = unix.PROT_READ | unix.PROT_WRITE
	memory, err := unix.Mmap(-1, 0, imageBytes, access, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE)
	if err != nil {
		return nil, err
	}
	_ = unix.Madvise(memory, unix.MADV_NOHUGEPAGE) // a kernel may have none

	shared, err := unix.Mmap(-1, 0, pageBytes, access, unix.MAP_SHARED|unix.MAP_ANON)
	if err != nil {
		_ = unix.Munmap(memory)
		return nil, err
	}
	return &image{memory: memory, shared: shared, report: report}, nil
}

func (m *image) unmap() {
	_ = unix.Munmap(m.memory) // both are whole mappings
	_ = unix.Munmap(m.shared)
}

// hideFromForks keeps the image out of the processes of later scripts.
func (m *image) hideFromForks() {
	_ = unix.Madvise(m.memory, unix.MADV_DONTFORK) // both are whole mappings
	_ = unix.Madvise(m.shared, unix.MADV_DONTFORK)
}

// successor returns the id of the process that Script.HandOver has created, or 0.
func (m *image) successor() int { return int(binary.NativeEndian.Uint32(m.shared)) }

func addressOf(mapping []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(mapping))) }

func (m *image) storeCalls(calls []call) error {
	steps := unsafe.Slice((*step)(unsafe.Pointer(&m.memory[0])), len(calls))
	m.used = len(calls) * stepBytes

	for i, c := range calls {
		steps[i] = step{number: c.number, skipBytes: uintptr(c.childSkips * stepBytes), index: uintptr(i)}
		if c.what == "" {
			steps[i].isOptional = 1
		}
		for position, arg := range c.args {
			steps[i].args[position] = m.storeArg(arg)
		}
		if m.err != nil {
			return fmt.Errorf("%s: %w", c.what, m.err)
		}
	}
	return nil
}

// storeArg returns the value of an argument's register.
func (m *image) storeArg(arg any) uintptr {
	switch arg := arg.(type) {
	case int:
		return uintptr(arg)
	case *os.File:
		return arg.Fd()
	case late:
		return m.resolve(arg)
	case []byte:
		return m.storeBytes(arg)
	case Filter:
		return m.storeWords(uintptr(len(arg)/unix.SizeofSockFilter), m.storeBytes(arg))

	case string:
		if strings.ContainsRune(arg, 0) {
			m.err = unix.EINVAL
		}
		return m.storeBytes([]byte(arg))

	case []string:
		addresses := make([]uintptr, len(arg)+1) // ends with NULL
		for i, text := range arg {
			addresses[i] = m.storeArg(text)
		}
		return m.storeWords(addresses...)
	}
	panic(fmt.Sprintf("a system call can't take a %T", arg))
}

func (m *image) resolve(arg late) uintptr {
	begin := addressOf(m.memory)
	values := [...]uintptr{
		scriptBegin:      begin,
		scriptEnd:        begin + imageBytes,
		bytesAboveScript: endOfAddresses - begin - imageBytes,
		pidPage:          addressOf(m.shared),
		belowReport:      uintptr(m.report - 1),
		aboveReport:      uintptr(m.report + 1),
	}
	return values[arg]
}

func (m *image) storeWords(words ...uintptr) uintptr {
	var data []byte
	for _, word := range words {
		data = binary.NativeEndian.AppendUint64(data, uint64(word))
	}
	return m.storeBytes(data)
}

// storeBytes returns the address of a copy of data, which a zero follows.
func (m *image) storeBytes(data []byte) uintptr {
	free := m.memory[m.used:]
	if len(data) >= len(free) {
		m.err = unix.E2BIG
		return 0
	}

	copy(free, data)
	m.used += (len(data)/wordBytes + 1) * wordBytes
	return addressOf(free)
}
