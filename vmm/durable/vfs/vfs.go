// Package vfs is the file system of code that changes files in place: the write-ahead log and the block server.
//
// Production has [OS]. The simulator has sim/files/strictfs, which guarantees only this:
//
//   - A sector of 512 bytes is written completely or not at all.
//   - The content and the size of a file are durable after File.Sync, and a name after the SyncDir of its directory.
//   - A killed process leaves its writes in the cache, where the next process reads them although they are not durable.
//   - After a failed sync, the cache may have data that no later sync writes (Rebello et al., "Can Applications Recover
//     from fsync Failures?", 2020).
package vfs

import (
	"io"

	"github.com/blixard/blixard/vmm/durable"
)

// FS is a file system. Its methods and their errors are like the functions of package os.
type FS interface {
	durable.Tree
	// Open opens a file for reading and writing, with further flags such as os.O_CREATE. A new file has the mode 0600.
	Open(path string, flags int) (File, error)
	// Find returns nil if a path exists, and otherwise the error of os.Stat.
	Find(path string) error
	// Mkdir creates a directory with the mode 0700 in an existing one, unless it exists.
	Mkdir(path string) error
	Link(from, to string) error
	Remove(path string) error
	// Glob returns the sorted paths that match a valid pattern of filepath.Match.
	Glob(pattern string) []string
}

// File is an open file. Offsets and lengths are in bytes.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Info() (Info, error)
	Truncate(size int64) error
	// Sync makes the content and the size durable.
	Sync() error

	// PunchHole replaces a range with zeros, and keeps the size. A file system without holes returns EOPNOTSUPP.
	PunchHole(offset, length int64) error
	// NextData returns the first offset from offset on that is not in a hole, or ENXIO if there is none.
	NextData(offset int64) (int64, error)

	// DropCache makes the next read of a range come from the disk, except for writes that still wait for a sync.
	// A length of 0 means the rest of the file.
	DropCache(offset, length int64)
	// SetDirect turns O_DIRECT on or off, if the file system permits that.
	SetDirect(isDirect bool)

	// TryLock takes the exclusive lock of flock(2), or returns EWOULDBLOCK.
	TryLock() error
	Unlock()
	// Fd returns the descriptor, for calls that don't change the content. That of a simulated file is invalid.
	Fd() uintptr
}

// Info describes an open file.
type Info struct {
	Size      int64 // in bytes
	IsRegular bool
	IsDeleted bool // the file has no name any more
}
