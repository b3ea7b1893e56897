package summary

import "io"

const (
	sectorSize = 512
	// MaxFileSystems limits the result of Read.
	MaxFileSystems = 16
)

// partition is a part of a disk, in bytes.
type partition struct {
	number       int
	offset, size int64
}

// partitionList collects the partitions that lie within a disk, and together are not larger than it.
type partitionList struct {
	diskSectors, usedSectors uint64
	partitions               []partition
}

func (l *partitionList) add(number int, first, sectors uint64) {
	isInside := first > 0 && first < l.diskSectors && sectors <= l.diskSectors-first
	hasRoom := sectors <= l.diskSectors-l.usedSectors && len(l.partitions) < MaxFileSystems
	if sectors == 0 || !isInside || !hasRoom {
		return
	}

	l.usedSectors += sectors
	l.partitions = append(l.partitions, partition{number: number, offset: int64(first) * sectorSize, size: int64(sectors) * sectorSize})
}

// readPartitions returns the partitions of a GPT, or the primary ones of an MBR.
func readPartitions(disk io.ReaderAt, size int64) ([]partition, error) {
	const (
		entriesAt   = 446
		entrySize   = 16
		signatureAt = 510
		// The GPT of the usual tools has a header in the second sector, and then 128 entries.
		gptEntries   = 128
		gptEntrySize = 128
		tablesSize   = 2*sectorSize + gptEntries*gptEntrySize
	)
	if size < tablesSize {
		return nil, nil
	}
	tables := make(fields, tablesSize)
	if _, err := disk.ReadAt(tables, 0); err != nil {
		return nil, err
	}
	if tables.u16(signatureAt) != 0xaa55 {
		return nil, nil
	}

	list := partitionList{diskSectors: uint64(size) / sectorSize}
	if string(tables[sectorSize:][:8]) == "EFI PART" {
		for i := range gptEntries {
			entry := tables[2*sectorSize+i*gptEntrySize:]
			first := entry.u64(32)
			last := entry.u64(40)
			list.add(i+1, first, last-first+1)
		}
		return list.partitions, nil
	}

	for i := range 4 {
		entry := tables[entriesAt+i*entrySize:]
		first := entry.u32(8)
		sectors := entry.u32(12)
		list.add(i+1, first, sectors)
	}
	return list.partitions, nil
}
