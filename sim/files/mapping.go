package files

import (
	"io"
	"os"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// mapping connects bbolt, which needs a file of the kernel, to a simulated file. bbolt works on a copy in memory, and
// each commit is repeated on the simulated file in bbolt's order: the data pages, a sync, the meta page, a sync.
// So the bytes are bbolt's own, but that order is an assumption.
//
// bbolt places its pages in the order of a Go map. So no random choice and no line of the trace may depend on the
// position or the number of data pages.
type mapping struct {
	simulated vfs.File
	memory    *os.File
	isEmpty   bool // the simulated file lacks the pages that bbolt writes when it opens an empty file
}

// metaPages is the number of bbolt's meta pages. Transaction n writes page n % metaPages.
const metaPages = 2

func (m *mapping) open(simulated vfs.File) (*os.File, error) {
	info, err := simulated.Info()
	if err != nil {
		return nil, err
	}
	fd, err := unix.MemfdCreate("database", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}

	*m = mapping{simulated: simulated, memory: os.NewFile(uintptr(fd), "database"), isEmpty: info.Size == 0}
	return m.memory, copyRange(m.memory, simulated, 0, info.Size)
}

func (m *mapping) commit(tx *bbolt.Tx) error {
	db := tx.DB()
	pageBytes := int64(os.Getpagesize())
	metaAt := int64(tx.ID()%metaPages) * pageBytes
	if err := tx.Commit(); err != nil {
		return err
	}

	dataAt := metaPages * pageBytes
	if m.isEmpty {
		dataAt = 0
		m.isEmpty = false
	}
	return db.View(func(committed *bbolt.Tx) error {
		if err := m.store(db, dataAt, committed.Size()); err != nil {
			return err
		}
		return m.store(db, metaAt, metaAt+pageBytes)
	})
}

func (m *mapping) store(db *bbolt.DB, start, end int64) error {
	if err := copyRange(m.simulated, m.memory, start, end); err != nil {
		return err
	}
	if db.NoSync {
		return nil
	}
	return m.simulated.Sync()
}

// copyRange copies with a single write.
func copyRange(to io.WriterAt, from io.ReaderAt, start, end int64) error {
	if start == end {
		return nil
	}
	data := make([]byte, end-start)
	if _, err := from.ReadAt(data, start); err != nil {
		return err
	}
	_, err := to.WriteAt(data, start)
	return err
}
