package lease

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// Page is one mapped lease page.
type Page struct {
	path string
	mem  []byte
}

// Create atomically creates a page in dir. An existing page for the same host and lease is opened
// instead, and keeps its deadline.
func Create(dir string, p shim.Page) (*Page, error) {
	b, err := shim.EncodePage(p)
	if err != nil {
		return nil, err
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("create the lease page: %w", err)
	}
	path := filepath.Join(dir, shim.PageName(p))
	f, err := os.CreateTemp(dir, ".lease-*")
	if err != nil {
		return nil, fmt.Errorf("create the lease page: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }() // nothing reads a temporary file that remains

	_, writeErr := f.Write(b)
	chmodErr := f.Chmod(0o644)
	closeErr := f.Close()
	if err := errors.Join(writeErr, chmodErr, closeErr); err != nil {
		return nil, fmt.Errorf("write the lease page %s: %w", path, err)
	}

	// A rename would replace a file that shims have mapped.
	if err := os.Link(f.Name(), path); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, fmt.Errorf("create the lease page: %w", err)
	}
	return Open(path)
}

// Open maps a page to extend it.
func Open(path string) (*Page, error) {
	return mapPage(path, unix.O_RDWR, unix.PROT_READ|unix.PROT_WRITE)
}

// Watch maps a page read-only, for a shim.
func Watch(path string) (*Page, error) { return mapPage(path, unix.O_RDONLY, unix.PROT_READ) }

func mapPage(path string, flags, prot int) (*Page, error) {
	// A FIFO must not block us, and no link may lead us elsewhere.
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open the lease page %s: %w", path, err)
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, fmt.Errorf("inspect the lease page %s: %w", path, err)
	}
	isRegular := st.Mode&unix.S_IFMT == unix.S_IFREG
	if !isRegular || st.Size != shim.PageSize {
		return nil, fmt.Errorf("%w: %s is not a file of %d bytes", shim.ErrPage, path, shim.PageSize)
	}

	mem, err := unix.Mmap(fd, 0, shim.PageSize, prot, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the lease page %s: %w", path, err)
	}
	p := &Page{path: path, mem: mem}
	if _, err := p.Load(); err != nil {
		_ = p.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return p, nil
}

// Path returns the path of the file.
func (p *Page) Path() string { return p.path }

// Load reads the page. A truncated file causes SIGBUS, which safely ends a shim and its VM.
func (p *Page) Load() (shim.Page, error) {
	var b [shim.PageSize]byte
	copy(b[:], p.mem)
	// The copy is not atomic, so a concurrent Extend could leave it with parts of two deadlines.
	for _, at := range []int{shim.DeadlineAt, shim.LapseAt} {
		binary.NativeEndian.PutUint64(b[at:], atomic.LoadUint64(p.wordAt(at)))
	}
	return shim.DecodePage(b[:])
}

// Extend raises the deadline, which is in nanoseconds of [Now], and never lowers it. A deadline that has passed
// is raised too, and becomes LapsedAt. The page must not come from Watch.
func (p *Page) Extend(deadline uint64) {
	for {
		oldWord := atomic.LoadUint64(p.wordAt(shim.DeadlineAt))
		old := swapIfBigEndian(oldWord)
		if deadline <= old {
			return
		}

		// A reader that finds the new deadline must find the lapse too.
		p.noteIfLapsed(old)
		if atomic.CompareAndSwapUint64(p.wordAt(shim.DeadlineAt), oldWord, swapIfBigEndian(deadline)) {
			p.noteIfLapsed(old) // we may have stalled before the store
			return
		}
	}
}

func (p *Page) noteIfLapsed(deadline uint64) {
	if Now() >= deadline {
		atomic.StoreUint64(p.wordAt(shim.LapseAt), swapIfBigEndian(deadline))
	}
}

// Close unmaps the page. The file stays.
func (p *Page) Close() error {
	mem := p.mem
	p.mem = nil
	if mem == nil {
		return nil
	}
	if err := unix.Munmap(mem); err != nil {
		return fmt.Errorf("unmap the lease page %s: %w", p.path, err)
	}
	return nil
}

func (p *Page) wordAt(offset int) *uint64 { return (*uint64)(unsafe.Pointer(&p.mem[offset])) }

// swapIfBigEndian turns the page's little-endian word into the machine's, and back.
func swapIfBigEndian(v uint64) uint64 {
	var b [8]byte
	binary.NativeEndian.PutUint64(b[:], v)
	return binary.LittleEndian.Uint64(b[:])
}
