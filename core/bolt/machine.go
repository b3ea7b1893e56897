package bolt

import (
	"math/rand/v2"
	"os"

	"go.etcd.io/bbolt"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Env is all that differs between production and the simulator. Each field is required.
type Env struct {
	FS     vfs.FS
	Random func() uint64
	// WALBytes is the size of the write-ahead log: a multiple of 4096, and the same at each Open of a database.
	WALBytes int

	// Mappable returns the content of a database as a file of the kernel, because bbolt maps it. bbolt closes the result.
	Mappable func(vfs.File) (*os.File, error)
	// Commit commits a transaction on the last result of Mappable.
	Commit func(*bbolt.Tx) error
}

var realMachine = &Env{
	FS:       vfs.OS,
	Random:   rand.Uint64,
	WALBytes: walSize,
	Mappable: func(f vfs.File) (*os.File, error) { return f.(vfs.OSFile).File, nil },
	Commit:   (*bbolt.Tx).Commit,
}
