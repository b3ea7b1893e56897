package hostfs

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// CopyFile copies a file, by reflink if possible and otherwise as a sparse copy.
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
	defer out.Close()
	st, err := in.Stat()
	if err != nil {
		return err
	}
	if unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) == nil {
		return out.Close()
	}
	err = EachBlock(ctx, in, st.Size(), func(at int64, b []byte) error {
		_, err := out.WriteAt(b, at)
		return err
	})
	return errors.Join(err, out.Truncate(st.Size()), out.Close())
}

const blockSize = 64 << 10

// EachBlock calls f with every block of a file that is not all zeros. Holes are not
// even read.
func EachBlock(ctx context.Context, in *os.File, size int64, f func(at int64, b []byte) error) error {
	buf := make([]byte, blockSize)
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}
		data, err := unix.Seek(int(in.Fd()), at, unix.SEEK_DATA)
		switch {
		case errors.Is(err, unix.ENXIO):
			return nil // a hole up to the end
		case err == nil:
			at = max(at, data&^(blockSize-1))
		}
		n, err := in.ReadAt(buf, at)
		if n > 0 && !IsZero(buf[:n]) {
			if err := f(at, buf[:n]); err != nil {
				return err
			}
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		at += blockSize
	}
	return nil
}

// PunchZeros frees the pages of a file that are all zeros, if its file system has holes.
func PunchZeros(ctx context.Context, path string) error {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	var dataEnd int64
	punchUpTo := func(at int64) error {
		if at <= dataEnd {
			return nil
		}
		return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, dataEnd, at-dataEnd)
	}
	err = EachBlock(ctx, f, st.Size(), func(at int64, b []byte) error {
		for page := range slices.Chunk(b, os.Getpagesize()) {
			if !IsZero(page) {
				if err := punchUpTo(at); err != nil {
					return err
				}
				dataEnd = at + int64(len(page))
			}
			at += int64(len(page))
		}
		return nil
	})
	if err == nil {
		err = punchUpTo(st.Size())
	}
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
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

// Usage returns the bytes allocated to a file or directory tree.
func Usage(path string) (bytes int64) {
	_ = filepath.WalkDir(path, func(p string, _ os.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil && unix.Lstat(p, &st) == nil {
			bytes += st.Blocks * 512
		}
		return nil
	})
	return bytes
}
