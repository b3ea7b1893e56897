package storage

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file has the operations on volumes and files that package backup needs.

// CheckCapturable is CheckReadable for a backup, which must not take a mirror or a shrunk file for the volume.
func (v *Volumes) CheckCapturable(uid string) (format logv1.VolumeFormat, writers []string, err error) {
	format, writers, err = v.CheckReadable(uid)
	if err != nil {
		return 0, nil, err
	}
	if err := v.CheckSize(uid); err != nil {
		return 0, nil, fmt.Errorf("%w: %w", ErrTransfer, err)
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if len(writers) == 0 && isMirror(v.desired[uid]) {
		return 0, nil, fmt.Errorf("%w: the copy on this host is not the writer, and may lack data", ErrTransfer)
	}
	return format, writers, nil
}

// CreateScratch returns an empty file without a name, on the file system of dir, which is Volumes.Dir.
func CreateScratch(dir string) (*os.File, error) {
	file, err := os.CreateTemp(dir, "backup*"+tempSuffix) // Store.Recover removes it after a crash
	if err != nil {
		return nil, err
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// AppendFile puts the content of from at an offset of to, at or beyond its end. Where the file system can share the blocks,
// that takes almost no time and space. Otherwise, the result is the number of bytes that were copied.
func AppendFile(ctx context.Context, to *os.File, offset int64, from *os.File) (copied int64, _ error) {
	info, err := from.Stat()
	if err != nil {
		return 0, err
	}
	if shareBlocks(to, offset, from) {
		return 0, nil
	}

	// A guest may be paused for this copy, so a lack of space should show at once.
	var fileSystem unix.Statfs_t
	withDescriptor(to, func(fd int) { err = unix.Fstatfs(fd, &fileSystem) })
	free := int64(fileSystem.Bavail) * fileSystem.Bsize
	if needed := AllocatedBytes(from); err == nil && needed > free {
		return 0, fmt.Errorf("a temporary copy needs %d MiB, and %d MiB are free: %w", ceilMiB(needed), free>>20, unix.ENOSPC)
	}
	return copyContent(ctx, to, offset, Sparse(from), info.Size())
}

// HasReflinks reports whether AppendFile can share the blocks of volumes.
func (v *Volumes) HasReflinks() bool {
	var files [2]*os.File
	for i := range files {
		file, err := CreateScratch(v.root)
		if err != nil {
			return false
		}
		defer file.Close()
		files[i] = file
	}

	_, err := files[0].WriteString("data") // some file systems accept an empty file in any case
	return err == nil && shareBlocks(files[1], 0, files[0])
}

// shareBlocks reports whether it has made a reflink of a whole file at an offset of another one.
func shareBlocks(to *os.File, offset int64, from *os.File) (isShared bool) {
	withDescriptor(to, func(target int) {
		withDescriptor(from, func(source int) {
			isShared = unix.IoctlFileCloneRange(target, &unix.FileCloneRange{Src_fd: int64(source), Dest_offset: uint64(offset)}) == nil
		})
	})
	return isShared
}

// withDescriptor calls use, unless the file is closed. A concurrent Close can't give the number to another file meanwhile.
func withDescriptor(file *os.File, use func(fd int)) {
	if raw, err := file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}

// statBlockBytes is the unit of st_blocks.
const statBlockBytes = 512

// AllocatedBytes returns the space that an open file uses, or 0 if it is closed.
func AllocatedBytes(file *os.File) int64 {
	var stat unix.Stat_t
	withDescriptor(file, func(fd int) { _ = unix.Fstat(fd, &stat) })
	return stat.Blocks * statBlockBytes
}

// copyContent writes the first size bytes of from at an offset of to, which then ends there. Zeros become holes.
func copyContent(ctx context.Context, to *os.File, offset int64, from RawDisk, size int64) (copied int64, _ error) {
	err := eachChunk(ctx, from, size, func(chunk *logv1.VolumeChunk) error {
		copied += int64(len(chunk.Data))
		_, err := to.WriteAt(chunk.Data, offset+int64(chunk.Offset))
		return err
	})
	if err != nil {
		return copied, err
	}
	return copied, to.Truncate(offset + size)
}
