package container

import (
	"bytes"
	"compress/gzip"
	_ "embed"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// empty is an empty ext4 file system of 16 MiB: the numbers and contents of its blocks that are
// not zero. The features let it grow to any size while it is mounted.
//
//	truncate -s 16M F
//	mke2fs -t ext4 -b 4096 -i 2048 -J size=4 -m 0 -O 64bit,meta_bg,^resize_inode,metadata_csum,extent,^orphan_file
//	       -E lazy_itable_init=1,nodiscard,root_owner=0:0 -U 6b1a7c0e-0000-4000-8000-626c69786172 F
//
//go:embed empty.ext4.gz
var empty []byte

// emptyLayer is like empty, with the default size of a writable layer. The command for it also has '-i 16384 -d DIR'.
// DIR has the directory work, and spareDir with its files.
//
//go:embed layer.ext4.gz
var emptyLayer []byte

const (
	blockSize       = 4096
	each            = 4 + blockSize // bytes of a block with its number
	emptyLayerBytes = 20 << 30
)

func gunzip(packed []byte) ([]byte, error) {
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(z)
}

// FormatWritableLayer writes a file system to the new file of a writable layer, on the host. A guest formats a small layer itself.
func FormatWritableLayer(disk io.WriterAt, size int64) error {
	if size < emptyLayerBytes {
		return nil
	}
	blocks, err := gunzip(emptyLayer)
	if err != nil {
		return fmt.Errorf("unpack the empty writable layer: %w", err)
	}
	for block := range slices.Chunk(blocks, each) {
		at := int64(binary.LittleEndian.Uint32(block)) * blockSize
		if _, err := disk.WriteAt(block[4:], at); err != nil {
			return fmt.Errorf("format the writable layer: %w", err)
		}
	}
	return nil
}

// fillsDisk reports whether a disk has an ext4 file system of its own size.
func fillsDisk(disk *os.File) bool {
	const (
		start        = 1024 // of the superblock, to which the other offsets are relative
		blocks       = 0x4
		logBlockSize = 0x18
		magic        = 0x38
	)
	super := make([]byte, 64)
	le := binary.LittleEndian
	_ = unix.Fadvise(int(disk.Fd()), 0, 0, unix.FADV_RANDOM) // no read-ahead
	_, err := disk.ReadAt(super, start)
	size, _ := disk.Seek(0, io.SeekEnd)
	if err != nil || le.Uint16(super[magic:]) != unix.EXT4_SUPER_MAGIC {
		return false
	}

	blockCount := int64(le.Uint32(super[blocks:]))
	blockShift := 10 + le.Uint32(super[logBlockSize:])
	return blockCount<<blockShift == size
}

var errTooSmall = errors.New("the disk has less than 16 MiB")

// formatIfBlank writes an empty file system to a disk whose first 128 KiB are zero.
func formatIfBlank(disk *os.File) error {
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < 16<<20 {
		return errTooSmall
	}

	begin := make([]byte, 128<<10)
	if _, err := disk.ReadAt(begin, 0); err != nil {
		return err
	}
	blocks, err := gunzip(empty)
	if err != nil {
		return err
	}
	for block := range slices.Chunk(blocks[each:], each) {
		if at := int(binary.LittleEndian.Uint32(block)) * blockSize; at < len(begin) && bytes.HasPrefix(begin[at:], block[4:]) {
			clear(begin[at : at+blockSize]) // left by an interrupted format
		}
	}
	if len(bytes.Trim(begin, "\x00")) > 0 {
		return nil
	}

	// The first block has the superblock, and is written last.
	for at := len(blocks) - each; at >= 0; at -= each {
		if at == 0 {
			if err := disk.Sync(); err != nil {
				return err
			}
		}
		if _, err := disk.WriteAt(blocks[at+4:at+each], int64(binary.LittleEndian.Uint32(blocks[at:]))*blockSize); err != nil {
			return err
		}
	}
	return disk.Sync()
}

// mountExt4 mounts a disk, with a new file system if it has none, and grows the file system to the
// size of the disk.
func mountExt4(device, dir string) error {
	disk, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer disk.Close()
	if fillsDisk(disk) {
		return mountAt(device, dir, "ext4", 0, "noinit_itable,discard")
	}

	if err := formatIfBlank(disk); err != nil {
		return fmt.Errorf("format %s: %w", device, err)
	}
	if err := mountAt(device, dir, "ext4", 0, "discard"); err != nil {
		return err
	}
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if err := growExt4(dir, uint64(size)/blockSize); err != nil {
		return err
	}

	// Both options keep the host's file sparse. With the first one set earlier, growing would zero the new
	// inode tables at once: 16 MiB for each GiB, which Firecracker really writes.
	return mountAt(device, dir, "ext4", unix.MS_REMOUNT, "noinit_itable,discard")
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
	const (
		start      = 1024 // of the superblock, to which the other offsets are relative
		magic      = 0x38
		features   = 0x60
		lastOrphan = 0xe8

		needsRecovery = 4 // a bit of the features
	)
	disk, err := os.Open(device)
	if err != nil {
		return false
	}
	defer disk.Close()
	super := make([]byte, 1024)
	le := binary.LittleEndian
	_, err = disk.ReadAt(super, start)
	if err != nil || le.Uint16(super[magic:]) != unix.EXT4_SUPER_MAGIC {
		return false
	}

	needsReplay := le.Uint32(super[features:])&needsRecovery != 0
	hasOrphans := le.Uint32(super[lastOrphan:]) != 0
	return !needsReplay && !hasOrphans
}

// An overlay creates some files when it is mounted. On a full writable layer it would become read-only, and nothing could be deleted
// again. So the start of a guest may use blocks and inodes that its program can't get.
const (
	spareDir    = "spare"
	spareInodes = 16
)

func releaseReserve(device, dir string) {
	setReservedBlocks(device, 0)
	if st := new(unix.Statfs_t); unix.Statfs(dir, st) == nil && st.Ffree < spareInodes {
		_ = os.RemoveAll(filepath.Join(dir, spareDir)) // the mount reports what matters
	}
}

func restoreReserve(device string, layer *os.File) {
	fd := int(layer.Fd())
	if unix.Fstatat(fd, fmt.Sprint(spareDir, "/", spareInodes-1), new(unix.Stat_t), 0) != nil {
		_ = unix.Mkdirat(fd, spareDir, 0o700) // may exist
		for i := range spareInodes {
			_ = unix.Mknodat(fd, fmt.Sprint(spareDir, "/", i), unix.S_IFREG, 0)
		}
	}

	// The kernel's own number depends on the size at the time of the mount. The number would grow at the second start, and hide the
	// space that a user has freed.
	setReservedBlocks(device, 256)
}

// setReservedBlocks sets how many blocks of a mounted ext4 file system even root can't fill.
func setReservedBlocks(device string, blocks int) {
	_ = os.WriteFile("/sys/fs/ext4/"+filepath.Base(device)+"/reserved_clusters", fmt.Append(nil, blocks), 0) // or the old number stays
}
