package durable

import (
	"io"
	"io/fs"
	"os"
)

// Tree has the operations on directories from which this package builds durable ones. No change is durable before the
// SyncDir of its directory. Production has [OS], and the simulator has a tree that loses all other changes.
type Tree interface {
	// Create returns an empty file in the directory of path. Close discards the file, unless it was renamed.
	Create(path string, perm fs.FileMode) (Draft, error)
	// Find returns nil if a path exists, and otherwise the error of os.Stat.
	Find(path string) error
	// Mkdir creates a directory in an existing one, unless it exists.
	Mkdir(path string, perm fs.FileMode) error
	Rename(from, to string) error
	SyncDir(path string) error
}

// Draft is a new file that does not have its final name yet.
type Draft interface {
	io.WriteCloser
	Sync() error
	// TempName returns the temporary name of the file, and first gives it one if it has none.
	TempName() (string, error)
}

// OS is the Tree of the operating system.
type OS struct{}

// Create calls [Create].
func (OS) Create(path string, perm fs.FileMode) (Draft, error) { return Create(path, perm) }

// Find calls [os.Stat].
func (OS) Find(path string) error {
	_, err := os.Stat(path)
	return err
}

// Mkdir calls [os.MkdirAll].
func (OS) Mkdir(path string, perm fs.FileMode) error { return os.MkdirAll(path, perm) }

// Rename calls [os.Rename].
func (OS) Rename(from, to string) error { return os.Rename(from, to) }

// SyncDir calls [SyncDir].
func (OS) SyncDir(path string) error { return SyncDir(path) }
