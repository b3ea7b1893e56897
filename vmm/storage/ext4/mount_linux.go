package ext4

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// BlockSize is the unit in which files use space, and InodeSize is what each file needs besides.
const (
	BlockSize = 4096
	InodeSize = 256
)

const loopControl = "/dev/loop-control"

// CheckCanFill returns an error if this process can't use Fill.
func CheckCanFill() error {
	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("the host needs root and the kernel module loop to copy a directory into a disk: %w", err)
	}
	return control.Close()
}

// Fill formats an empty file as Format does, with inodes for at least twice a number of files. It then passes the root of
// the mounted file system to write, which must close all files that it opens. The caller syncs the file.
//
// The mount has no mount point, so no other program can reach it, and it ends with this process. That needs Linux 5.8.
// mke2fs -d would need no mount, but version 1.47.0 takes a minute for a directory of 20,000 files, and its time is quadratic.
func Fill(ctx context.Context, file *os.File, size, files int64, write func(root *os.File) error) error {
	inodes := max(inodeCount(size), min(2*files, size/BlockSize, math.MaxInt32))
	if err := format(ctx, file, size, inodes); err != nil {
		return err
	}

	device, err := attachLoop(file)
	if err != nil {
		return fmt.Errorf("attach the new disk to a loop device: %w", err)
	}
	defer device.Close()

	config, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("find ext4 in the kernel: %w", err)
	}
	defer unix.Close(config)
	mount, err := mountDetached(config, device.Name())
	if err != nil {
		return fmt.Errorf("mount the new disk: %w", err)
	}
	defer unix.Close(mount)

	// The sync below reports each failed write since this open.
	root, err := os.Open(fmt.Sprint("/proc/self/fd/", mount))
	if err != nil {
		return fmt.Errorf("open the new disk: %w", err)
	}
	defer root.Close()

	if err := write(root); err != nil {
		return err
	}
	if err := unix.Syncfs(int(root.Fd())); err != nil {
		return fmt.Errorf("write the new disk, for which the host may have no space: %w", err)
	}

	// An unmount reports no error, and a child process that is just starting can delay it. A read-only file system is complete.
	if err := errors.Join(unix.FsconfigSetFlag(config, "ro"), unix.FsconfigReconfigure(config), device.Sync()); err != nil {
		return fmt.Errorf("complete the new disk: %w", err)
	}
	return nil
}

// mountDetached mounts a device with the result of fsopen(2), and returns the descriptor of the mount.
func mountDetached(config int, device string) (int, error) {
	// The holes of the file are zeros already, so the kernel need not clear the tables of inodes.
	err := errors.Join(unix.FsconfigSetString(config, "source", device), unix.FsconfigSetFlag(config, "noinit_itable"))
	if err != nil {
		return 0, err
	}
	if err := unix.FsconfigCreate(config); err != nil {
		return 0, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
}

// attachLoop returns an open loop device for a file. The kernel detaches it after its last use.
func attachLoop(file *os.File) (*os.File, error) {
	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	// Another process can take a free device first.
	const attempts = 100
	for range attempts {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		device, err := os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}

		config := unix.LoopConfig{Fd: uint32(file.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
		err = unix.IoctlLoopConfigure(int(device.Fd()), &config)
		if err == nil {
			return device, nil
		}
		_ = device.Close() // it was not used
		if !errors.Is(err, unix.EBUSY) {
			return nil, err
		}
	}
	return nil, unix.EBUSY
}
