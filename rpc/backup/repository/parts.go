package repository

import (
	"context"
	"errors"
	"io"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Parts has all that a [Repository] works with. [Open] chooses those of a real server, and the simulator has others.
type Parts struct {
	Restic  Restic
	Machine Machine
	// Dir is an existing directory for temporary files, which nothing else uses. Close calls RemoveDir.
	Dir       string
	RemoveDir func() error

	// PieceBytes is the constant of that name, except in the simulator, which could not hash that much.
	PieceBytes uint64
	// MaxPieces limits the pieces that one run of restic stores or fetches. The free space may set a lower limit.
	MaxPieces uint64
}

// Restic has the commands of [restic.Client]. Each one may fail before or after its effect.
type Restic interface {
	Init(ctx context.Context) error
	ID(ctx context.Context) (string, error)
	Size(ctx context.Context) (uint64, error)
	Check(ctx context.Context) error
	CheckData(ctx context.Context, part, parts int64) error

	Snapshots(ctx context.Context, prefixes ...string) ([]restic.Snapshot, error)
	FullID(ctx context.Context, shortID string) (string, error)
	Paths(ctx context.Context, snapshot string) io.ReadCloser
	Dump(ctx context.Context, snapshot, path string) io.ReadCloser
	ReadFile(ctx context.Context, snapshot, path string) ([]byte, error)
	Restore(ctx context.Context, snapshot, dir string, patterns []string) error

	StoreDir(ctx context.Context, dir, parent string, tags ...string) (restic.Stored, error)
	StoreFile(ctx context.Context, file io.ReadSeeker, name string, tags ...string) (restic.Stored, error)
	StoreStream(ctx context.Context, write func(context.Context, io.Writer) error, name string, tags ...string) (restic.Stored, error)

	Forget(ctx context.Context, snapshots []string) error
	Prune(ctx context.Context) error
	PruneAll(ctx context.Context) error
}

// Machine is the server on which a Repository stages its files.
type Machine interface {
	vfs.FS
	// SetModTime sets the time of modification of a file.
	SetModTime(path string, modTime time.Time) error
	// FreeInodes returns how many more files the file system with a path can have.
	FreeInodes(path string) (uint64, error)

	// Now returns the date, which can jump.
	Now() time.Time
	// Go runs a function that needs nothing from its caller. It may return before or after the end of that function.
	Go(work func())
}

// Linux is the Machine of a real server.
var Linux Machine = linux{vfs.OS}

type linux struct{ vfs.FS }

func (linux) Now() time.Time { return time.Now() }
func (linux) Go(work func()) { go work() }

func (linux) SetModTime(path string, modTime time.Time) error {
	return os.Chtimes(path, modTime, modTime)
}

func (linux) FreeInodes(path string) (uint64, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(path, &disk); err != nil {
		return 0, err
	}
	if hasLimit := disk.Files > 0; !hasLimit {
		return math.MaxUint64, nil
	}
	return disk.Ffree, nil
}

// writeFile creates or replaces a temporary file. Zeros follow its data up to size.
func writeFile(fsys vfs.FS, path string, data []byte, size int64) error {
	file, err := fsys.Open(path, os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}

	_, err = file.WriteAt(data, 0)
	if err == nil && size > int64(len(data)) {
		err = file.Truncate(size)
	}
	return errors.Join(err, file.Close())
}

// endsWithin reports whether a channel is closed before a timeout.
func endsWithin(ended <-chan struct{}, timeout time.Duration) bool {
	if isClosed(ended) {
		return true
	}

	select {
	case <-ended:
		return true
	case <-time.After(timeout):
		return false
	}
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
