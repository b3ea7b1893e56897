// Package share saves and restores a path of the host that a guest writes.
//
// A guest has written the files, and a repository is not trusted. So the daemon lends neither its rights: all work on the
// files runs on a thread with the user and the groups of the share's server, and the kernel decides. No link in the path
// of a share is followed, and no link inside of it can lead out.
//
// A restore never changes the present files:
//
//	Stage   .data.restoring-ID/content   is filled while guests run
//	Swap    data ──► data.SUFFIX, and content ──► data, while no guest uses the path
package share

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// maxEntries limits the files of a share, because the daemon lists them in its memory, and twice while the guest is paused.
const maxEntries = 1_000_000

// Share is a directory or a regular file. Both users are nil for the rights of the daemon.
type Share struct {
	// Path must have no symbolic links.
	Path string
	// Owner has the rights on the directories above the share, and Writer those on the share itself.
	Owner, Writer *shim.User
}

// Copy is a temporary copy of a share, whose methods run with the rights of the share.
type Copy struct {
	files  *storage.DirectoryCopy
	writer *shim.User
	// dir keeps files.Dir valid.
	dir *os.File
}

// NewCopy opens a share. scratch is as in storage.DirectoryCopy, and may be nil for Measure. The caller closes the result.
func (s Share) NewCopy(scratch *os.File) (*Copy, error) {
	files := &storage.DirectoryCopy{Archiver: storage.Archiver{HardLinks: true}, Scratch: scratch, Top: ".", MaxEntries: maxEntries}
	var dir *os.File
	err := runAs(s.Owner, func() (err error) {
		dir, err = openDirectory(unix.AT_FDCWD, s.Path)
		if errors.Is(err, unix.ENOTDIR) {
			files.Top = filepath.Base(s.Path)
			dir, err = openDirectory(unix.AT_FDCWD, filepath.Dir(s.Path))
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	files.Dir = pathOf(dir)
	return &Copy{files: files, writer: s.Writer, dir: dir}, nil
}

// Close releases the share. The archive stays readable.
func (c *Copy) Close() { _ = c.dir.Close() } // only a path

// Measure returns the space that the files use, and an error if a copy would need more than spareBytes. That limit also
// applies to Prepare and Finish.
func (c *Copy) Measure(ctx context.Context, spareBytes int64) (bytes int64, _ error) {
	err := runAs(c.writer, func() (err error) {
		bytes, err = c.files.Measure(ctx)
		return err
	})
	c.files.MaxBytes = max(spareBytes, 1)

	switch {
	case errors.Is(err, storage.ErrTooLarge):
		return bytes, fmt.Errorf("it has more than %d files", maxEntries)
	case err == nil && bytes > spareBytes:
		return bytes, fmt.Errorf("its temporary copy needs %d MiB, and may take only %d MiB: at most a quarter of the host's free space",
			(bytes+1<<20-1)>>20, spareBytes>>20)
	}
	return bytes, err
}

// Prepare is that of storage.DirectoryCopy.
func (c *Copy) Prepare(ctx context.Context) error {
	return runAs(c.writer, func() error {
		c.files.Prepare(ctx)
		return nil
	})
}

// Finish is that of storage.DirectoryCopy.
func (c *Copy) Finish(ctx context.Context) (copied int64, _ error) {
	err := runAs(c.writer, func() (err error) {
		copied, err = c.files.Finish(ctx)
		return err
	})
	return copied, err
}

// Archive is that of storage.DirectoryCopy. The first entry is the share itself: "." for a directory, or the name of a file.
func (c *Copy) Archive() (_ storage.RawDisk, size int64, _ error) { return c.files.Archive() }

// openDirectory returns a descriptor that only names a directory. It follows no symbolic link.
func openDirectory(at int, path string) (*os.File, error) {
	fd, err := unix.Openat2(at, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if errors.Is(err, unix.ELOOP) {
		return nil, fmt.Errorf("the path %s has a symbolic link", path)
	}
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// pathOf returns a path that leads to an open directory, whatever is renamed meanwhile.
func pathOf(dir *os.File) string { return fmt.Sprint("/proc/self/fd/", dir.Fd()) }

// runAs calls do with the rights of a user, or of the daemon for nil. do must start no goroutine that uses files.
func runAs(user *shim.User, do func() error) error {
	if user == nil || int(user.UID) == os.Geteuid() {
		return do()
	}

	result := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine, and its ids with it

		// The first thread can't end, and other processes take its ids for those of the daemon.
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			result <- runAs(user, do)
			return
		}

		if err := setThreadUser(user); err != nil {
			result <- fmt.Errorf("take the rights of the user %d: %w", user.UID, err)
			return
		}
		result <- do()
	}()
	return <-result
}

// setThreadUser changes the effective ids of this thread, which also drops its effective capabilities. The wrappers of
// these calls would change all threads. The real ids stay, because the user could otherwise send signals to the daemon.
func setThreadUser(user *shim.User) error {
	const unchanged = ^uintptr(0)

	groups := append([]uint32{user.GID}, user.Groups...)
	if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(&groups[0])), 0); errno != 0 {
		return errno
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESGID, unchanged, uintptr(user.GID), unchanged); errno != 0 {
		return errno
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(user.UID), unchanged); errno != 0 {
		return errno
	}
	return nil
}
