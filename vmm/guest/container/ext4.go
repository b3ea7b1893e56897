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
	emptyBytes      = 16 << 20
	emptyLayerBytes = 20 << 30
)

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

// imageBlock is a block of empty or emptyLayer.
type imageBlock struct {
	offset int64 // on the disk, in bytes
	data   []byte
}

// unpackImage returns the blocks of empty or emptyLayer. The first one has the superblock.
func unpackImage(packed []byte) ([]imageBlock, error) {
	const numberSize = 4 // each block follows its number

	reader, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	records, err := io.ReadAll(reader)
	if err != nil {
		return nil, err
	}

	var blocks []imageBlock
	for record := range slices.Chunk(records, numberSize+blockSize) {
		number := binary.LittleEndian.Uint32(record)
		blocks = append(blocks, imageBlock{offset: int64(number) * blockSize, data: record[numberSize:]})
	}
	return blocks, nil
}

// FormatWritableLayer writes a file system to the new file of a writable layer, on the host. A guest formats a small layer itself.
func FormatWritableLayer(disk io.WriterAt, size int64) error {
	if size < emptyLayerBytes {
		return nil
	}

	blocks, err := unpackImage(emptyLayer)
	if err != nil {
		return fmt.Errorf("unpack the empty writable layer: %w", err)
	}
	for _, block := range blocks {
		if _, err := disk.WriteAt(block.data, block.offset); err != nil {
			return fmt.Errorf("format the writable layer: %w", err)
		}
	}
	return nil
}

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

var errTooSmall = errors.New("the disk has less than 16 MiB")

// formatIfBlank writes an empty file system to a disk whose first 128 KiB are zero.
func formatIfBlank(disk *os.File) error {
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < emptyBytes {
		return errTooSmall
	}

	head := make([]byte, 128<<10)
	if _, err := disk.ReadAt(head, 0); err != nil {
		return err
	}
	blocks, err := unpackImage(empty)
	if err != nil {
		return err
	}
	superblock := blocks[0]
	others := blocks[1:]
	if !isBlank(head, others) {
		return nil
	}

	// The superblock is written last, so that an interrupted format leaves a disk that counts as blank.
	for _, block := range slices.Backward(others) {
		if _, err := disk.WriteAt(block.data, block.offset); err != nil {
			return err
		}
	}
	if err := disk.Sync(); err != nil {
		return err
	}
	if _, err := disk.WriteAt(superblock.data, superblock.offset); err != nil {
		return err
	}
	return disk.Sync()
}

// isBlank reports whether the beginning of a disk has only zeros, and blocks that an interrupted format may have
// left. It overwrites head.
func isBlank(head []byte, leftovers []imageBlock) bool {
	for _, block := range leftovers {
		if block.offset >= int64(len(head)) {
			continue
		}
		if rest := head[block.offset:]; bytes.HasPrefix(rest, block.data) {
			clear(rest[:blockSize])
		}
	}
	return len(bytes.Trim(head, "\x00")) == 0
}

// mountExt4 mounts a disk, with a new file system if it has none, and grows the file system to the
// size of the disk.
func mountExt4(device, dir string) error {
	disk, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer disk.Close() // formatIfBlank syncs its writes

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
