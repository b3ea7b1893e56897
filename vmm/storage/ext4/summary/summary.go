// Package summary reads how full the ext4 file systems of a disk are, and whether their kernel has recorded an error.
//
// That needs no agent, and works for a stopped VM too. But a guest can write anything to its disk, so the package reads
// only the partition table, the superblocks and the group descriptors. It follows no directory or inode, checks each
// number before it uses it, and reads at most 64 KiB plus 1/65,536 of each partition, besides its superblocks.
//
// A mounted file system updates the counters in its superblock only rarely, so the free space is the sum of the group
// descriptors. The journal is not read: a change is visible when the guest has written it back, usually within a minute.
//
// Documentation/filesystems/ext4 of Linux describes the format.
package summary

import (
	"encoding/binary"
	"hash/crc32"
	"io"
)

// FileSystem describes an ext4 file system.
type FileSystem struct {
	// Partition counts from 1, and is 0 for the whole disk. Offset is where it begins, in bytes.
	Partition int
	Offset    int64

	// The counters are those of df(1) for a user without root. All are 0 if they can't be read.
	UsedBytes, AvailableBytes   uint64
	UsedInodes, AvailableInodes uint64

	// IsDamaged is set if a kernel has recorded an error, or if the superblock or a group descriptor is missing or invalid.
	IsDamaged bool
	// NeedsRecovery is set while the file system is mounted, and after a crash. Its journal or its list of orphaned inodes
	// then has work that the next mount completes.
	NeedsRecovery bool

	// These are set if only a backup of the superblock was found. The size is bytes.
	backupBlock, backupBlockSize int64
}

// Read returns the ext4 file systems of a disk that has size bytes, at most 16. It fails only if a read fails.
func Read(disk io.ReaderAt, size int64) ([]FileSystem, error) {
	partitions, err := readPartitions(disk, size)
	if err != nil {
		return nil, err
	}
	if len(partitions) == 0 {
		partitions = []partition{{size: size}}
	}

	var found []FileSystem
	for _, p := range partitions {
		system, err := readFileSystem(io.NewSectionReader(disk, p.offset, p.size))
		if err != nil {
			return nil, err
		}
		if system != nil {
			system.Partition = p.number
			system.Offset = p.offset
			found = append(found, *system)
		}
	}
	return found, nil
}

// readFileSystem returns nil if a partition does not have ext4.
func readFileSystem(disk *io.SectionReader) (*FileSystem, error) {
	if disk.Size() < superblockAt+superblockSize {
		return nil, nil
	}
	raw := make(fields, superblockSize)
	if _, err := disk.ReadAt(raw, superblockAt); err != nil {
		return nil, err
	}
	if raw.u16(magicAt) != magic {
		return findByBackup(disk)
	}
	if !isExt4(raw) {
		return nil, nil
	}

	super, isValid := parseSuperblock(raw, uint64(disk.Size()))
	system := &FileSystem{IsDamaged: super.hasErrors || !isValid, NeedsRecovery: super.needsRecovery}
	if !isValid || super.groups*super.descriptorSize > maxDescriptorBytes(disk.Size()) {
		return system, nil
	}

	free, err := sumGroups(disk, super)
	if err != nil {
		return nil, err
	}

	// After a growth, the journal may still have the descriptors of the new groups.
	if free.hasInvalidGroup && !super.needsRecovery {
		system.IsDamaged = true
	}

	freeBlocks := min(free.blocks, super.blocks)
	system.UsedBytes = less(super.blocks-freeBlocks, super.overhead) * super.blockSize
	system.AvailableBytes = less(freeBlocks, super.reserved+kernelReserve(super)) * super.blockSize
	system.AvailableInodes = min(free.inodes, super.inodes)
	system.UsedInodes = super.inodes - system.AvailableInodes
	return system, nil
}

// maxDescriptorBytes limits the work for a hostile guest. It suffices for groups of 4 MiB, and for 64 TiB in the usual groups.
func maxDescriptorBytes(diskBytes int64) uint64 { return uint64(min(64<<10+diskBytes>>16, 33<<20)) }

// kernelReserve returns the blocks that even root can't fill: 2%, and at most 4,096. Blixard's agent sets 256.
func kernelReserve(super superblock) uint64 { return min(max(super.blocks/50, 256), 4096) }

// less returns a-b, or 0 if that is negative.
func less(a, b uint64) uint64 { return a - min(a, b) }

// freeSpace is the sum of the group descriptors. An invalid group counts as empty.
type freeSpace struct {
	blocks, inodes  uint64
	hasInvalidGroup bool
}

// The offsets in a group descriptor.
const (
	freeClustersAt     = 0x0c
	freeInodesAt       = 0x0e
	groupChecksumAt    = 0x1e
	freeClustersHighAt = 0x2c
	freeInodesHighAt   = 0x2e
)

func sumGroups(disk io.ReaderAt, super superblock) (free freeSpace, _ error) {
	perBlock := super.blockSize / super.descriptorSize
	block := make(fields, super.blockSize)

	for group := range super.groups {
		if group%perBlock == 0 {
			at := super.descriptorBlock(group/perBlock) * super.blockSize
			if _, err := disk.ReadAt(block, int64(at)); err == io.EOF {
				clear(block)
			} else if err != nil {
				return free, err
			}
		}

		descriptor := block[group%perBlock*super.descriptorSize:][:super.descriptorSize]
		if super.hasChecksums && descriptor.u16(groupChecksumAt) != groupChecksum(super, group, descriptor) {
			free.hasInvalidGroup = true
			free.blocks += super.blocksPerGroup
			free.inodes += super.inodesPerGroup
			continue
		}

		free.blocks += descriptor.u16(freeClustersAt) << super.clusterShift
		free.inodes += descriptor.u16(freeInodesAt)
		if len(descriptor) > freeInodesHighAt {
			free.blocks += descriptor.u16(freeClustersHighAt) << 16 << super.clusterShift
			free.inodes += descriptor.u16(freeInodesHighAt) << 16
		}
	}
	return free, nil
}

func groupChecksum(super superblock, group uint64, descriptor fields) uint64 {
	sum := checksum(super.seed, binary.LittleEndian.AppendUint32(nil, uint32(group)))
	sum = checksum(sum, descriptor[:groupChecksumAt])
	sum = checksum(sum, []byte{0, 0})
	sum = checksum(sum, descriptor[groupChecksumAt+2:])
	return uint64(sum & 0xffff)
}

// firstSeed begins a checksum.
const firstSeed = 0xffffffff

// checksum is the kernel's crc32c, which inverts neither its seed nor its result.
func checksum(seed uint32, data []byte) uint32 {
	return ^crc32.Update(^seed, crc32.MakeTable(crc32.Castagnoli), data)
}

// fields is a structure of little-endian numbers.
type fields []byte

func (f fields) u16(at int) uint64 { return uint64(binary.LittleEndian.Uint16(f[at:])) }
func (f fields) u32(at int) uint64 { return uint64(binary.LittleEndian.Uint32(f[at:])) }
func (f fields) u64(at int) uint64 { return binary.LittleEndian.Uint64(f[at:]) }
