package storage

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

func isAllZero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}

// RemoveStale removes files of an earlier attempt. A hypervisor cannot listen on an existing socket.
func RemoveStale(dir string, names ...string) error {
	for _, name := range names {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// ShortHash returns the first hex digits of a hash of words. Socket paths are limited to 107 bytes.
func ShortHash(digits int, words ...string) string {
	h := sha256.New()
	for _, w := range words {
		fmt.Fprintf(h, "%d:%s", len(w), w)
	}
	return hex.EncodeToString(h.Sum(nil))[:digits]
}

var errUID = errors.New("not the uid of a VM")

// CheckUID rejects a uid that is not safe as a file name.
func CheckUID(uid string) error {
	ok := len(uid) > 0 && len(uid) <= 128 && uid[0] != '.' && uid[0] != '-'
	for _, c := range []byte(uid) {
		ok = ok && (c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.IndexByte("-_.", c) >= 0)
	}
	if !ok {
		return fmt.Errorf("%w: %.80q", errUID, uid)
	}
	return nil
}

func warnIfError(log *slog.Logger, what string, err error) {
	if err != nil {
		log.Warn(what, "err", err)
	}
}

// ReclaimFile makes the daemon's user the owner of an unused disk image. A directory is left
// unchanged.
func ReclaimFile(file string) error {
	st, err := os.Lstat(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil || !st.Mode().IsRegular() {
		return err
	}
	return SetOwnerAndMode(file, uint32(os.Geteuid()), uint32(os.Getegid()), 0o600)
}

// EmptyDir removes the contents of a directory, but keeps the directory and its owner.
func EmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// MoveAll moves the contents of a directory to another one on the same file system.
func MoveAll(from, to string) error {
	entries, err := os.ReadDir(from)
	for _, e := range entries {
		err = errors.Join(err, os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
	}
	return err
}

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
	err = eachBlock(ctx, in, st.Size(), func(at int64, b []byte) error {
		_, err := out.WriteAt(b, at)
		return err
	})
	return errors.Join(err, out.Truncate(st.Size()), out.Close())
}

const blockSize = 64 << 10

// eachBlock calls f with every block of a file that is not all zeros. Holes are not
// even read.
func eachBlock(ctx context.Context, in *os.File, size int64, f func(at int64, b []byte) error) error {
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
		if n > 0 && !isAllZero(buf[:n]) {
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

// SyncTree calls fsync on dir and everything below it.
func SyncTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return SyncDir(path)
	})
}

func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// ReclaimDir reverses grantDir, for the directory and its files.
func ReclaimDir(dir string) error {
	names, err := os.ReadDir(dir)
	errs := []error{err, os.Lchown(dir, os.Geteuid(), os.Getegid())}
	for _, n := range names { // the hypervisor can no longer add files
		errs = append(errs, SetOwnerAndMode(filepath.Join(dir, n.Name()), uint32(os.Geteuid()), uint32(os.Getegid()), 0o600))
	}
	return errors.Join(errs...)
}

// SetOwnerAndMode changes a regular file, and rejects a symlink or any other file type.
func SetOwnerAndMode(path string, uid, gid uint32, mode uint32) error {
	f, err := unix.Open(path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(f)
	var st unix.Stat_t
	if err := unix.Fstat(f, &st); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return fmt.Errorf("%s is not a regular file", path)
	}
	if st.Uid != uid || st.Gid != gid {
		if err := unix.Fchown(f, int(uid), int(gid)); err != nil {
			return &fs.PathError{Op: "chown", Path: path, Err: err}
		}
	}
	if st.Mode&0o7777 != mode {
		if err := unix.Fchmod(f, mode); err != nil {
			return &fs.PathError{Op: "chmod", Path: path, Err: err}
		}
	}
	return nil
}

func IsWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// SyncFile makes a file durable, including the writes of other processes.
func SyncFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
