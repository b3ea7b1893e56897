package vfs

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
)

// OS is the file system of Linux. Its files have the type [OSFile].
var OS FS = osFS{}

type osFS struct{ durable.OS }

func (osFS) Open(path string, flags int) (File, error) { return open(path, os.O_RDWR|flags) }

func (osFS) OpenRead(path string) (File, error) {
	return open(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK)
}

func open(path string, flags int) (File, error) {
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	return OSFile{f}, nil
}

func (osFS) Lstat(path string) (Info, error) { return infoOf(os.Lstat(path)) }

func infoOf(info fs.FileInfo, err error) (Info, error) {
	if err != nil {
		return Info{}, err
	}

	const blockBytes = 512 // the unit of Stat_t.Blocks on each file system
	stat := info.Sys().(*syscall.Stat_t)
	return Info{
		ID:             FileID{Device: stat.Dev, Inode: stat.Ino},
		Size:           info.Size(),
		AllocatedBytes: stat.Blocks * blockBytes,
		Links:          int(stat.Nlink),
		ModTime:        info.ModTime(),
		IsRegular:      info.Mode().IsRegular(),
		IsDir:          info.IsDir(),
	}, nil
}

func (osFS) ReadDir(path string) (list []Entry, _ error) {
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		list = append(list, Entry{Name: entry.Name(), IsRegular: entry.Type().IsRegular(), IsDir: entry.IsDir()})
	}
	return list, err
}

func (osFS) Space(path string) (Space, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return Space{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	return Space{Free: int64(stat.Bavail) * stat.Bsize, Size: int64(stat.Blocks) * stat.Bsize}, nil
}

func (osFS) Link(from, to string) error  { return os.Link(from, to) }
func (osFS) Remove(path string) error    { return os.Remove(path) }
func (osFS) RemoveAll(path string) error { return os.RemoveAll(path) }
func (osFS) SyncTree(path string) error  { return durable.SyncTree(path) }

// OSFile is a File of Linux.
type OSFile struct{ *os.File }

func (f OSFile) fd() int { return int(f.Fd()) }

// Info calls fstat(2).
func (f OSFile) Info() (Info, error) { return infoOf(f.Stat()) }

// Sync calls fdatasync(2).
func (f OSFile) Sync() error { return os.NewSyscallError("fdatasync", unix.Fdatasync(f.fd())) }

// PunchHole calls fallocate(2).
func (f OSFile) PunchHole(offset, length int64) error {
	return os.NewSyscallError("fallocate", unix.Fallocate(f.fd(), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length))
}

// NextData calls lseek(2).
func (f OSFile) NextData(offset int64) (int64, error) { return f.Seek(offset, unix.SEEK_DATA) }

// Reflink calls ioctl_ficlone(2).
func (f OSFile) Reflink(from File) error {
	return os.NewSyscallError("ficlone", unix.IoctlFileClone(f.fd(), int(from.Fd())))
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

// IsLocked takes a shared lock for a moment, because flock(2) has no test.
func (f OSFile) IsLocked() (bool, error) {
	err := unix.Flock(f.fd(), unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return true, nil
	}
	if err != nil {
		return false, os.NewSyscallError("flock", err)
	}

	// Closing is not enough: a child that is being forked has a copy of the descriptor until its exec.
	f.Unlock()
	return false, nil
}

// TryLockBytes calls fcntl(2) with F_OFD_SETLK.
func (f OSFile) TryLockBytes() error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
}

// UnlockBytes calls fcntl(2) with F_OFD_SETLK.
func (f OSFile) UnlockBytes() {
	_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}) // fails only for a closed file
}

// AreBytesLocked calls fcntl(2) with F_OFD_GETLK.
func (f OSFile) AreBytesLocked() (bool, error) {
	query := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &query); err != nil {
		return false, os.NewSyscallError("fcntl", err)
	}
	return query.Type != unix.F_UNLCK, nil
}
