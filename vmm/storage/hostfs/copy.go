package hostfs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// CopyFile copies a file to a new one, by reflink if possible and otherwise as a sparse copy. The caller syncs the copy.
func CopyFile(ctx context.Context, fsys vfs.FS, from, to string) error {
	return copyFile(ctx, fsys, from, to, os.O_CREATE|os.O_EXCL)
}

// OverwriteFile is CopyFile to an existing file. That file keeps its inode, so a process that has it open sees the new content.
func OverwriteFile(ctx context.Context, fsys vfs.FS, from, to string) error {
	return copyFile(ctx, fsys, from, to, os.O_TRUNC)
}

// copyFile opens the target with flags, which must leave it empty.
func copyFile(ctx context.Context, fsys vfs.FS, from, to string, flags int) error {
	in, err := fsys.OpenRead(from)
	if err != nil {
		return err
	}
	defer in.Close()

	out, err := fsys.Open(to, flags|unix.O_NOFOLLOW)
	if err != nil {
		return err
	}
	defer out.Close() // after a failure; the other paths return the error of Close

	info, err := in.Info()
	if err != nil {
		return err
	}

	if err := out.Reflink(in); err == nil {
		return out.Close()
	}

	err = EachBlock(ctx, in, info.Size, func(at int64, block []byte) error {
		_, err := out.WriteAt(block, at)
		return err
	})

	// The size covers a hole at the end.
	return errors.Join(err, out.Truncate(info.Size), out.Close())
}

const blockSize = 64 << 10

// EachBlock calls visit with every block of a file that begins before size and is not all zeros. Blocks are aligned,
// have up to 64 KiB, and are valid until visit returns. Holes are not even read. A file that is
// smaller than size at the end is an error.
func EachBlock(ctx context.Context, in vfs.File, size int64, visit func(at int64, block []byte) error) error {
	buf := make([]byte, blockSize)
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}

		// A file system that can't find holes returns another error, and then each block is read.
		dataOffset, err := in.NextData(at)
		if errors.Is(err, unix.ENXIO) {
			break // a hole up to the end
		}
		if err == nil {
			blockStart := dataOffset - dataOffset%blockSize
			at = max(at, blockStart)
		}

		// The last block comes together with io.EOF.
		length, readErr := in.ReadAt(buf, at)
		if block := buf[:length]; !IsZero(block) {
			if err := visit(at, block); err != nil {
				return err
			}
		}
		if readErr != nil && !errors.Is(readErr, io.EOF) {
			return readErr
		}

		at += blockSize
	}

	// The part that a truncation has removed looks like a hole.
	info, err := in.Info()
	if err != nil {
		return err
	}
	if info.Size < size {
		return fmt.Errorf("%s has shrunk from %d to %d bytes while it was read", in.Name(), size, info.Size)
	}
	return nil
}

// PunchZeros frees the pages of a file that are all zeros, if its file system has holes.
func PunchZeros(ctx context.Context, path string) error {
	file, err := os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer file.Close() // the content does not change

	err = punchZeros(ctx, file)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// punchZeros punches one hole between each two pages with data, and one after the last.
func punchZeros(ctx context.Context, file *os.File) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}

	var dataEnd int64 // of the last page with data
	err = EachBlock(ctx, vfs.OSFile{File: file}, info.Size(), func(at int64, block []byte) error {
		for page := range slices.Chunk(block, os.Getpagesize()) {
			if !IsZero(page) {
				if err := punchHole(file, dataEnd, at); err != nil {
					return err
				}
				dataEnd = at + int64(len(page))
			}
			at += int64(len(page))
		}
		return nil
	})
	if err != nil {
		return err
	}

	return punchHole(file, dataEnd, info.Size())
}

// punchHole frees the bytes from start to end, if there are any.
func punchHole(file *os.File, start, end int64) error {
	if end <= start {
		return nil
	}
	err := unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, start, end-start)
	if err != nil {
		return fmt.Errorf("free the zeros of %s: %w", file.Name(), err)
	}
	return nil
}

// IsZero reports whether all bytes of b are zero.
func IsZero(b []byte) bool {
	return len(b) == 0 || (b[0] == 0 && bytes.Equal(b[1:], b[:len(b)-1])) // bytes.Equal compares many bytes at once
}

// Usage returns the bytes allocated to a file or directory tree. Files that can't be examined count as empty.
func Usage(fsys vfs.FS, path string) (allocated int64) {
	_ = vfs.Walk(fsys, path, func(_ string, info vfs.Info) error {
		allocated += info.AllocatedBytes
		return nil
	})
	return allocated
}
