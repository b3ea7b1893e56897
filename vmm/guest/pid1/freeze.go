//go:build linux && amd64

package pid1

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
)

// FIFREEZE and FITHAW of linux/fs.h.
const (
	ioctlFreeze = 0xc0045877
	ioctlThaw   = 0xc0045878
)

// FileSystems lets the agent sync and freeze the writable file systems on the guest's disks.
type FileSystems struct{}

// ErrNothingToFreeze means that each file system is read-only, in memory or already frozen.
var ErrNothingToFreeze = errors.New("the guest has no file system that can be frozen")

// Sync writes the cached data of all file systems in the guest to their disks.
func (FileSystems) Sync() { unix.Sync() }

// Freeze blocks writes to the guest's file systems. The newest mount is first, because it may be stored in an
// older one.
func (FileSystems) Freeze(ctx context.Context) error {
	mounts, err := os.ReadFile("/proc/1/mountinfo") // /proc may be that of a container, which has no "self" for the agent
	if err != nil {
		return fmt.Errorf("list the file systems to freeze: %w", err)
	}

	var dirs []*os.File
	for _, path := range slices.Backward(writableMounts(string(mounts))) {
		if f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0); err == nil { // another mount may cover the path
			defer f.Close()
			dirs = append(dirs, f)
		}
	}

	frozen := false
	for _, dir := range dirs {
		err := freezeUntilDone(ctx, dir)
		switch err {
		case nil:
			frozen = true
		case unix.EBUSY, unix.EOPNOTSUPP:
			continue // a second mount of a frozen file system, or one like vfat
		default:
			return fmt.Errorf("freeze the file system at %s: %w", dir.Name(), err)
		}
	}
	if !frozen {
		return ErrNothingToFreeze
	}
	return nil
}

// freezeUntilDone freezes the file system of a directory, and thaws it when ctx ends.
func freezeUntilDone(ctx context.Context, dir *os.File) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	// The caller closes dir before the thaw, so that needs its own descriptor.
	fd, err := unix.FcntlInt(dir.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := unix.IoctlSetInt(fd, ioctlFreeze, 0); err != nil {
		_ = unix.Close(fd)
		return err
	}

	context.AfterFunc(ctx, func() {
		_ = unix.IoctlSetInt(fd, ioctlThaw, 0) // fails if a user has thawed it
		_ = unix.Close(fd)
	})
	return nil
}

// writableMounts returns the mount points of writable file systems on block devices.
func writableMounts(mountinfo string) (paths []string) {
	for _, mount := range procfile.ParseMounts(mountinfo) {
		if strings.HasPrefix(mount.Source, "/dev/") && strings.HasPrefix(mount.Options, "rw") {
			paths = append(paths, mount.Point)
		}
	}
	return paths
}
