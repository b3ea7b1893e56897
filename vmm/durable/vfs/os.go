package vfs

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
)

// OS is the file system of Linux. Its files have the type [OSFile].
var OS FS = osFS{}

type osFS struct{ durable.OS }

func (osFS) Open(path string, flags int) (File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|flags, 0o600)
	if err != nil {
		return nil, err
	}
	return OSFile{f}, nil
}

func (osFS) Find(path string) error {
	_, err := os.Stat(path)
	return err
}

func (osFS) Mkdir(path string) error    { return os.MkdirAll(path, 0o700) }
func (osFS) Link(from, to string) error { return os.Link(from, to) }
func (osFS) Remove(path string) error   { return os.Remove(path) }

func (osFS) Glob(pattern string) []string {
	paths, _ := filepath.Glob(pattern) // fails only for an invalid pattern
	return paths
}

// OSFile is a File of Linux.
type OSFile struct{ *os.File }

func (f OSFile) fd() int { return int(f.Fd()) }

// Info calls fstat(2).
func (f OSFile) Info() (Info, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(f.fd(), &stat); err != nil {
		return Info{}, os.NewSyscallError("fstat", err)
	}
	return Info{Size: stat.Size, IsRegular: stat.Mode&unix.S_IFMT == unix.S_IFREG, IsDeleted: stat.Nlink == 0}, nil
}

// Sync calls fdatasync(2).
func (f OSFile) Sync() error { return os.NewSyscallError("fdatasync", unix.Fdatasync(f.fd())) }

// PunchHole calls fallocate(2).
func (f OSFile) PunchHole(offset, length int64) error {
	return os.NewSyscallError("fallocate", unix.Fallocate(f.fd(), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length))
}

// NextData calls lseek(2).
func (f OSFile) NextData(offset int64) (int64, error) {
	return unix.Seek(f.fd(), offset, unix.SEEK_DATA)
}

// DropCache calls posix_fadvise(2).
func (f OSFile) DropCache(offset, length int64) {
	_ = unix.Fadvise(f.fd(), offset, length, unix.FADV_DONTNEED) // fails only for pipes
}

// SetDirect calls fcntl(2).
func (f OSFile) SetDirect(isDirect bool) {
	flags := 0
	if isDirect {
		flags = unix.O_DIRECT
	}
	_, _ = unix.FcntlInt(f.Fd(), unix.F_SETFL, flags) // the file works either way
}

// TryLock calls flock(2).
func (f OSFile) TryLock() error { return unix.Flock(f.fd(), unix.LOCK_EX|unix.LOCK_NB) }

// Unlock calls flock(2).
func (f OSFile) Unlock() {
	_ = unix.Flock(f.fd(), unix.LOCK_UN) // fails only for a closed file
}
