// Package vfs is the file system of the code that keeps data: the write-ahead log, the block server and package storage.
//
// Production has [OS]. The simulator has sim/files/strictfs, which guarantees only this:
//
//   - A sector of 512 bytes is written completely or not at all.
//   - The content and the size of a file are durable after File.Sync, and a name after the SyncDir of its directory.
//   - A rename is atomic, also between two directories.
//   - A killed process leaves its changes in the cache, where the next process finds them although they are not durable.
//   - After a failed sync, the cache may have data that no later sync writes (Rebello et al., "Can Applications Recover
//     from fsync Failures?", 2020).
//   - Any call may fail once, also one that only reads. So only ENOENT shows that a file is absent.
package vfs

import (
	"io"
	"time"

	"github.com/blixard/blixard/vmm/durable"
)

// FS is a file system. Its methods and their errors are like the functions of package os.
type FS interface {
	durable.Tree
	// Open opens a file for reading and writing, with further flags such as os.O_CREATE. A new file has the mode 0600.
	Open(path string, flags int) (File, error)
	// OpenRead opens a file or a directory for reading. It follows no symlink at path, and does not wait for a FIFO.
	OpenRead(path string) (File, error)
	// Lstat describes a path, without following a symlink there.
	Lstat(path string) (Info, error)
	// ReadDir returns the entries of a directory, sorted by name.
	ReadDir(path string) ([]Entry, error)
	// Space measures the file system that has a path.
	Space(path string) (Space, error)

	Link(from, to string) error
	Remove(path string) error
	RemoveAll(path string) error
	// SyncTree makes a file durable, or a directory with all below it. It does not sync the name of path.
	SyncTree(path string) error
}

// File is an open file. Offsets and lengths are in bytes.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Name returns the path under which the file was opened.
	Name() string
	Info() (Info, error)
	Truncate(size int64) error
	// Sync makes the content and the size durable.
	Sync() error

	// PunchHole replaces a range with zeros, and keeps the size. A file system without holes returns EOPNOTSUPP.
	PunchHole(offset, length int64) error
	// NextData returns the first offset from offset on that is not in a hole, or ENXIO if there is none.
	NextData(offset int64) (int64, error)
	// Reflink gives an empty file the content of another one, without copying it. Most file systems return an error.
	Reflink(from File) error

	// DropCache makes the next read of a range come from the disk, except for writes that still wait for a sync.
	// A length of 0 means the rest of the file.
	DropCache(offset, length int64)
	// SetDirect turns O_DIRECT on or off, if the file system permits that.
	SetDirect(isDirect bool)

	// TryLock takes the exclusive lock of flock(2), or returns EWOULDBLOCK.
	TryLock() error
	Unlock()
	// IsLocked reports whether another open file has the lock of TryLock. This file must not have it.
	IsLocked() (bool, error)

	// TryLockBytes locks all bytes for this open file, or returns EWOULDBLOCK. The lock is independent of that of TryLock.
	TryLockBytes() error
	UnlockBytes()
	// AreBytesLocked reports whether another open file has locked any bytes.
	AreBytesLocked() (bool, error)

	// Fd returns the descriptor, for calls that don't change the content. That of a simulated file is invalid.
	Fd() uintptr
}

// Info describes a file or a directory.
type Info struct {
	ID               FileID
	Size             int64 // in bytes
	AllocatedBytes   int64 // without holes, and without the entries of a directory
	Links            int   // the number of names of a regular file; 0 after its deletion
	ModTime          time.Time
	IsRegular, IsDir bool
}

// FileID is equal for two names of the same file. No file has the zero value.
type FileID struct{ Device, Inode uint64 }

// Entry is a name in a directory.
type Entry struct {
	Name             string
	IsRegular, IsDir bool
}

// Space describes a file system, in bytes. Free is how much an unprivileged user can still fill.
type Space struct{ Free, Size int64 }
