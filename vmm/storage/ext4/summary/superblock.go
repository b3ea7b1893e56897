package summary

import "slices"

// The superblock is at superblockAt of a partition. The other offsets are relative to it.
const (
	superblockAt   = 1024
	superblockSize = 1024

	inodesAt         = 0x00
	blocksAt         = 0x04
	reservedAt       = 0x08
	firstBlockAt     = 0x14
	logBlockSizeAt   = 0x18
	logClusterSizeAt = 0x1c
	blocksPerGroupAt = 0x20
	inodesPerGroupAt = 0x28
	magicAt          = 0x38
	stateAt          = 0x3a
	revisionAt       = 0x4c
	groupNumberAt    = 0x5a
	compatibleAt     = 0x5c
	incompatibleAt   = 0x60
	readOnlyAt       = 0x64
	uuidAt           = 0x68
	lastOrphanAt     = 0xe8
	descriptorSizeAt = 0xfe
	firstMetaGroupAt = 0x104
	blocksHighAt     = 0x150
	reservedHighAt   = 0x154
	overheadAt       = 0x248
	backupGroupsAt   = 0x24c
	seedAt           = 0x270
	checksumAt       = 0x3fc
)

// feature is a bit in one of the superblock's sets of flags.
type feature struct {
	at  int
	bit uint64
}

var (
	recordedErrors   = feature{stateAt, 0x2}
	sparseSuper2     = feature{compatibleAt, 0x200}
	unfinishedLog    = feature{incompatibleAt, 0x4}
	journalDevice    = feature{incompatibleAt, 0x8}
	metaGroups       = feature{incompatibleAt, 0x10}
	wideNumbers      = feature{incompatibleAt, 0x80}
	storedSeed       = feature{incompatibleAt, 0x2000}
	sparseSuper      = feature{readOnlyAt, 0x1}
	clusters         = feature{readOnlyAt, 0x200}
	metadataChecksum = feature{readOnlyAt, 0x400}
	orphansInFile    = feature{readOnlyAt, 0x10000}
)

func (f fields) has(flag feature) bool { return f.u32(flag.at)&flag.bit != 0 }

// superblock has the numbers of a file system. The two sizes are bytes, and the other amounts of space are blocks.
type superblock struct {
	raw fields

	blockSize, descriptorSize      uint64
	blocks, reserved, overhead     uint64
	inodes, groups                 uint64
	blocksPerGroup, inodesPerGroup uint64
	clusterShift                   uint64 // a cluster has 1<<clusterShift blocks
	seed                           uint32 // of the checksums

	hasChecksums, hasErrors, needsRecovery bool
}

const magic = 0xef53

// isExt4 also looks at the revision, because one in 65,536 encrypted disks has the magic number by chance.
func isExt4(raw fields) bool {
	return raw.u16(magicAt) == magic && raw.u32(revisionAt) <= 1 && !raw.has(journalDevice)
}

// parseSuperblock reports whether the superblock is intact, and describes a file system that fits into diskBytes.
func parseSuperblock(raw fields, diskBytes uint64) (super superblock, isValid bool) {
	const (
		maxLogBlockSize = 6 // 64 KiB
		maxClusterShift = 20
	)
	super = superblock{
		raw:            raw,
		descriptorSize: 32,
		blocks:         raw.u32(blocksAt),
		reserved:       raw.u32(reservedAt),
		inodes:         raw.u32(inodesAt),
		blocksPerGroup: raw.u32(blocksPerGroupAt),
		inodesPerGroup: raw.u32(inodesPerGroupAt),
		seed:           checksum(firstSeed, raw[uuidAt:][:16]),
		hasChecksums:   raw.has(metadataChecksum),
		hasErrors:      raw.has(recordedErrors),
		needsRecovery:  raw.has(unfinishedLog) || raw.has(orphansInFile) || raw.u32(lastOrphanAt) != 0,
	}
	if raw.has(wideNumbers) {
		super.descriptorSize = raw.u16(descriptorSizeAt)
		super.blocks |= raw.u32(blocksHighAt) << 32
		super.reserved |= raw.u32(reservedHighAt) << 32
	}
	if raw.has(storedSeed) {
		super.seed = uint32(raw.u32(seedAt))
	}
	if raw.has(clusters) {
		super.clusterShift = raw.u32(logClusterSizeAt) - raw.u32(logBlockSizeAt)
	}

	if super.hasChecksums && checksum(firstSeed, raw[:checksumAt]) != uint32(raw.u32(checksumAt)) {
		return super, false
	}
	if raw.u32(logBlockSizeAt) > maxLogBlockSize || super.clusterShift > maxClusterShift {
		return super, false
	}
	if super.blocksPerGroup == 0 || !slices.Contains([]uint64{32, 64, 128, 256}, super.descriptorSize) {
		return super, false
	}

	super.blockSize = 1024 << raw.u32(logBlockSizeAt)
	firstBlock := raw.u32(firstBlockAt)
	if super.blocks > diskBytes/super.blockSize || firstBlock >= super.blocks {
		return super, false
	}

	super.reserved = min(super.reserved, super.blocks)
	super.overhead = raw.u32(overheadAt) << super.clusterShift
	super.groups = (super.blocks - firstBlock + super.blocksPerGroup - 1) / super.blocksPerGroup
	return super, true
}

// descriptorBlock returns the position of one of the blocks with group descriptors, which count from 0.
func (s superblock) descriptorBlock(number uint64) uint64 {
	followsSuperblock := number == 0 || !s.raw.has(metaGroups) || number < s.raw.u32(firstMetaGroupAt)
	if followsSuperblock {
		return superblockAt/s.blockSize + 1 + number
	}

	// The block is in the first group that it describes, after a copy of the superblock if the group has one. With
	// sparse_super, only odd groups do.
	group := number * (s.blockSize / s.descriptorSize)
	hasCopy := !s.raw.has(sparseSuper)
	if s.raw.has(sparseSuper2) {
		hasCopy = group == s.raw.u32(backupGroupsAt) || group == s.raw.u32(backupGroupsAt+4)
	}

	first := s.raw.u32(firstBlockAt) + group*s.blocksPerGroup
	if hasCopy {
		return first + 1
	}
	return first
}
