package hostfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// CopyFile copies a file to a new one, by reflink if possible and otherwise as a sparse copy. The caller syncs the copy.
func CopyFile(ctx context.Context, from, to string) error {
	in, err := os.OpenFile(from, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer in.Close()

	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	defer out.Close() // after a failure; the other paths return the error of Close

	info, err := in.Stat()
	if err != nil {
		return err
	}

	if err := unix.IoctlFileClone(int(out.Fd()), int(in.Fd())); err == nil {
		return out.Close()
	}

	err = EachBlock(ctx, in, info.Size(), func(at int64, block []byte) error {
		_, err := out.WriteAt(block, at)
		return err
	})

	// The size covers a hole at the end.
	return errors.Join(err, out.Truncate(info.Size()), out.Close())
}

const blockSize = 64 << 10

// EachBlock calls visit with every block of a file that begins before size and is not all zeros. Blocks are aligned,
// have up to 64 KiB, and are valid until visit returns. Holes are not even read. A file that is
// smaller than size at the end is an error.
func EachBlock(ctx context.Context, in *os.File, size int64, visit func(at int64, block []byte) error) error {
	buf := make([]byte, blockSize)
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}

		// A file system that can't find holes returns another error, and then each block is read.
		dataOffset, err := unix.Seek(int(in.Fd()), at, unix.SEEK_DATA)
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
	info, err := in.Stat()
	if err != nil {
		return err
	}
	if info.Size() < size {
		return fmt.Errorf("%s has shrunk from %d to %d bytes while it was read", in.Name(), size, info.Size())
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
	err = EachBlock(ctx, file, info.Size(), func(at int64, block []byte) error {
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
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}

// Usage returns the bytes allocated to a file or directory tree. Files that can't be examined count as empty.
func Usage(path string) (bytes int64) {
	const statBlockBytes = 512 // the unit of Stat_t.Blocks on each file system

	_ = filepath.WalkDir(path, func(file string, _ os.DirEntry, err error) error {
		var stat unix.Stat_t
		if err == nil && unix.Lstat(file, &stat) == nil {
			bytes += stat.Blocks * statBlockBytes
		}
		return nil
	})
	return bytes
}
