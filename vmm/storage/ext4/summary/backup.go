package summary

import (
	"io"
	"slices"
	"strconv"
)

// otherFormats has the signatures of what may have replaced ext4 without overwriting its backup superblocks.
var otherFormats = []struct {
	at        int64
	signature string
}{
	{0, "XFSB"},
	{0, "LUKS\xba\xbe"},
	{0, "hsqs"},                // SquashFS
	{510, "\x55\xaa"},          // FAT, exFAT, NTFS, or a table of partitions
	{512, "LABELONE"},          // LVM
	{1024, "\x10\x20\xf5\xf2"}, // F2FS
	{1024, "\xe2\xe1\xf5\xe0"}, // EROFS
	{4086, "SWAPSPACE2"},
	{4096, "\xfc\x4e\x2b\xa9"}, // a member of a RAID
	{4120, "\xc6\x85\x73\xf6"}, // bcache and bcachefs
	{16416, "version"},         // the label of ZFS
	{32769, "CD001"},           // ISO 9660
	{65600, "_BHRfS_M"},        // Btrfs
}

// findByBackup returns the file system of a partition that has lost its superblock, or nil. It looks where mke2fs puts
// the first backup by default, which is the beginning of the second group.
func findByBackup(disk *io.SectionReader) (*FileSystem, error) {
	if isOther, err := hasOtherFormat(disk); isOther || err != nil {
		return nil, err
	}

	for _, blockSize := range []int64{4096, 2048, 1024} {
		block := superblockAt/blockSize + 8*blockSize // one block is the bitmap of a group
		raw := make(fields, superblockSize)
		if _, err := disk.ReadAt(raw, block*blockSize); err == io.EOF {
			continue
		} else if err != nil {
			return nil, err
		}

		super, isValid := parseSuperblock(raw, uint64(disk.Size()))
		isFirstBackup := raw.u16(groupNumberAt) == 1 && super.blockSize == uint64(blockSize)
		if isExt4(raw) && isValid && isFirstBackup {
			return &FileSystem{IsDamaged: true, backupBlock: block, backupBlockSize: blockSize}, nil
		}
	}
	return nil, nil
}

func hasOtherFormat(disk io.ReaderAt) (bool, error) {
	for _, format := range otherFormats {
		found := make([]byte, len(format.signature))
		if _, err := disk.ReadAt(found, format.at); err != nil && err != io.EOF {
			return false, err
		}
		if string(found) == format.signature {
			return true, nil
		}
	}
	return false, nil
}

// CheckerOptions returns the options with which e2fsck finds the superblock. It does not find a backup in a partition by itself.
func (f FileSystem) CheckerOptions() []string {
	if f.backupBlock == 0 {
		return nil
	}
	return []string{"-b", strconv.FormatInt(f.backupBlock, 10), "-B", strconv.FormatInt(f.backupBlockSize, 10)}
}

// SkippedNote ends each line with which a check names a partition that it leaves out.
const SkippedNote = "does not have ext4, so it was not checked."

// SkippedPartitions returns the numbers of the partitions that are not in found, which is the result of Read for the disk.
// It fails only if a read fails.
func SkippedPartitions(disk io.ReaderAt, size int64, found []FileSystem) (numbers []int, _ error) {
	partitions, err := readPartitions(disk, size)
	for _, p := range partitions {
		if !slices.ContainsFunc(found, func(system FileSystem) bool { return system.Partition == p.number }) {
			numbers = append(numbers, p.number)
		}
	}
	return numbers, err
}
