package container

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// Invariant: a guest never formats a disk. Its host has done that as a part of creating the volume, so a disk without a
// file system is damaged or foreign, even if it looks blank. Each write to it would also reach its intact copies.

const blockSize = 4096

// The superblock is at superblockAt of a disk. The other offsets are relative to it.
const (
	superblockAt   = 1024
	superblockSize = 1024

	blockCountAt   = 0x4
	logBlockSizeAt = 0x18
	magicAt        = 0x38
	featuresAt     = 0x60
	lastOrphanAt   = 0xe8
)

// readSuperblock returns the first size bytes of the superblock, and reports whether the disk has ext4.
func readSuperblock(disk *os.File, size int) (super []byte, ok bool) {
	super = make([]byte, size)
	if _, err := disk.ReadAt(super, superblockAt); err != nil {
		return nil, false
	}
	return super, binary.LittleEndian.Uint16(super[magicAt:]) == unix.EXT4_SUPER_MAGIC
}

// fillsDisk reports whether a disk has an ext4 file system of its own size.
func fillsDisk(disk *os.File) bool {
	const usedBytes = 64 // of the superblock

	_ = unix.Fadvise(int(disk.Fd()), 0, 0, unix.FADV_RANDOM) // no read-ahead
	super, isExt4 := readSuperblock(disk, usedBytes)
	diskSize, _ := disk.Seek(0, io.SeekEnd) // 0 after an error, which is not the size of a file system
	if !isExt4 {
		return false
	}

	blockCount := int64(binary.LittleEndian.Uint32(super[blockCountAt:]))
	blockBytes := int64(1024) << binary.LittleEndian.Uint32(super[logBlockSizeAt:])
	return blockCount*blockBytes == diskSize
}

// errUnmountable means that the kernel has rejected the content of a disk.
var errUnmountable = errors.New("the disk is damaged or has no ext4 file system")

var errTooSmall = fmt.Errorf("a volume of less than %d MiB gets no file system", abi.MinFormattedBytes>>20)

// DiskError is the failure to mount a disk, with the reason from which the host chooses its advice.
type DiskError struct {
	error
	Fault advice.DiskFault
}

func (e *DiskError) Unwrap() error { return e.error }

// withFault returns a DiskError in place of an error that is due to the disk. volume is "" for the writable layers.
func withFault(err error, volume string) error {
	switch {
	case errors.Is(err, errUnmountable):
		return &DiskError{err, advice.DiskFault{Reason: advice.DiskDamaged, Volume: volume}}
	case errors.Is(err, errTooSmall):
		return &DiskError{err, advice.DiskFault{Reason: advice.DiskTooSmall, Volume: volume}}
	}
	return err
}

// mountExt4 mounts a disk for writing, and grows its file system to the size of the disk.
func mountExt4(device, dir string) error {
	// After an error, further writes would add to the damage, on all copies.
	const options = "errors=remount-ro,discard"

	disk, err := os.Open(device)
	if err != nil {
		return err
	}
	defer disk.Close()
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < abi.MinFormattedBytes {
		return errTooSmall
	}

	if fillsDisk(disk) {
		return mountAfterTrial(disk, dir, options+",noinit_itable")
	}
	if err := mountAfterTrial(disk, dir, options); err != nil {
		return err
	}
	if err := growExt4(dir, uint64(size)/blockSize); err != nil {
		return err
	}

	// discard and noinit_itable keep the host's file sparse. With noinit_itable set earlier, growing would zero the new
	// inode tables at once: 16 MiB for each GiB, which Firecracker really writes.
	return mountAt(device, dir, "ext4", unix.MS_REMOUNT, options+",noinit_itable")
}

// mountAfterTrial mounts a disk for writing, if it can be mounted while it is write-protected. A read-only mount alone
// is not such a trial, because ext4 would still replay its journal, and record errors in the superblock.
func mountAfterTrial(disk *os.File, dir, options string) error {
	device := disk.Name()
	if !isClean(device) {
		if err := whileProtected(disk, func() error { return tryReplay(device, dir) }); err != nil {
			return err
		}
		if err := mountBriefly(device, dir, ""); err != nil { // replays the journal
			return err
		}
	}

	if err := whileProtected(disk, func() error { return mountReadOnly(device, dir) }); err != nil {
		return err
	}
	return asUnmountable(mountAt(device, dir, "ext4", unix.MS_REMOUNT, options))
}

// tryReplay replays the journal of a disk in memory, and returns an error unless the result can be mounted. The real
// replay writes to all copies, and the damage that fails the mount may be in what it writes.
func tryReplay(device, dir string) error {
	// Directories may be inconsistent until the journal is replayed, so this weaker trial reads none.
	tryWithoutJournal := func() error { return mountBriefly(device, dir, "noload") }

	if isOverlay := strings.HasPrefix(device, overlayPrefix); isOverlay { // its writes reach no copy
		return nil
	}

	// A journal can be larger than the guest's memory, and its replay also fills the page cache.
	var system unix.Sysinfo_t
	if err := unix.Sysinfo(&system); err != nil {
		return os.NewSyscallError("sysinfo", err)
	}
	overlay, err := overlayInMemory(ModulesDir, device, int64(system.Freeram)*int64(system.Unit)/4)
	if err != nil { // a user's kernel may lack the device mapper
		return tryWithoutJournal()
	}

	result := mountReadOnly(overlay.device, dir)
	if result == nil {
		result = unix.Unmount(dir, 0)
	}
	isConclusive := result == nil || (errors.Is(result, errUnmountable) && !overlay.hasOverflowed())
	if err := overlay.remove(); err != nil {
		return err
	}
	if !isConclusive {
		return tryWithoutJournal()
	}
	return result
}

// whileProtected calls do while a disk is write-protected.
func whileProtected(disk *os.File, do func() error) error {
	if err := unix.IoctlSetPointerInt(int(disk.Fd()), unix.BLKROSET, 1); err != nil {
		return fmt.Errorf("write-protect %s: %w", disk.Name(), err)
	}
	result := do()
	if err := unix.IoctlSetPointerInt(int(disk.Fd()), unix.BLKROSET, 0); err != nil {
		return fmt.Errorf("end the write protection of %s: %w", disk.Name(), err)
	}
	return result
}

// mountReadOnly mounts a file system read-only, unless its root directory is damaged.
func mountReadOnly(device, dir string) error {
	if err := mountAt(device, dir, "ext4", unix.MS_RDONLY, ""); err != nil {
		return asUnmountable(err)
	}

	// A listing skips damaged blocks, so the volume would pass for an empty one. A lookup reports them.
	if _, err := os.Lstat(filepath.Join(dir, unfinished)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return errors.Join(asUnmountable(err), unix.Unmount(dir, 0))
	}
	return nil
}

// mountBriefly mounts a file system read-only, and unmounts it.
func mountBriefly(device, dir, options string) error {
	if err := mountAt(device, dir, "ext4", unix.MS_RDONLY, options); err != nil {
		return asUnmountable(err)
	}
	return unix.Unmount(dir, 0)
}

// asUnmountable wraps errUnmountable around the errors with which ext4 rejects the content of a disk.
func asUnmountable(err error) error {
	for _, errno := range []error{unix.EINVAL, unix.EUCLEAN, unix.EBADMSG, unix.EIO, unix.ESTALE} {
		if errors.Is(err, errno) {
			return fmt.Errorf("%w (%w)", errUnmountable, errno)
		}
	}
	return err
}

func growExt4(dir string, blocks uint64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return os.NewSyscallError("statfs", err)
	}
	if st.Bsize != blockSize { // the user created this file system
		return nil
	}

	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()

	const resize = 0x40086610 // EXT4_IOC_RESIZE_FS
	if err := ioctl(f, resize, &blocks); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("grow the file system of %s to %d blocks: %w", dir, blocks, err)
	}
	return nil
}

// isClean reports whether a disk has an ext4 file system that can be mounted without a write.
func isClean(device string) bool {
	const needsRecovery = 4 // a bit of the features

	disk, err := os.Open(device)
	if err != nil {
		return false
	}
	defer disk.Close()
	super, isExt4 := readSuperblock(disk, superblockSize)
	if !isExt4 {
		return false
	}

	needsReplay := binary.LittleEndian.Uint32(super[featuresAt:])&needsRecovery != 0
	hasOrphans := binary.LittleEndian.Uint32(super[lastOrphanAt:]) != 0
	return !needsReplay && !hasOrphans
}

// An overlay creates some files when it is mounted. On a full writable layer it would become read-only, and nothing could be deleted
// again. So the start of a guest may use blocks and inodes that its program can't get.
const (
	spareDir       = "spare"
	spareInodes    = 16
	reservedBlocks = 256
)

// releaseReserve makes the reserve of the file system at dir available. The spare inodes are deleted only if needed.
func releaseReserve(device, dir string) {
	setReservedBlocks(device, 0)

	var st unix.Statfs_t
	if unix.Statfs(dir, &st) == nil && st.Ffree < spareInodes {
		_ = os.RemoveAll(filepath.Join(dir, spareDir)) // the mount reports what matters
	}
}

// restoreReserve undoes releaseReserve, as far as the file system has space.
func restoreReserve(device string, layer *os.File) {
	fd := int(layer.Fd())
	var st unix.Stat_t
	hasAllSpares := unix.Fstatat(fd, sparePath(spareInodes-1), &st, 0) == nil
	if !hasAllSpares {
		_ = unix.Mkdirat(fd, spareDir, 0o700) // may exist
		for i := range spareInodes {
			_ = unix.Mknodat(fd, sparePath(i), unix.S_IFREG, 0)
		}
	}

	// The kernel's own number depends on the size at the time of the mount. The number would grow at the second start, and hide the
	// space that a user has freed.
	setReservedBlocks(device, reservedBlocks)
}

func sparePath(i int) string { return fmt.Sprintf("%s/%d", spareDir, i) }

// setReservedBlocks sets how many blocks of a mounted ext4 file system even root can't fill.
func setReservedBlocks(device string, blocks int) {
	file := "/sys/fs/ext4/" + filepath.Base(device) + "/reserved_clusters"
	_ = os.WriteFile(file, fmt.Append(nil, blocks), 0) // or the old number stays
}
