package strictfs

import (
	"cmp"
	"slices"
)

// SectorBytes is the size of the unit that is written atomically.
const SectorBytes = 512

// extentBytes is the unit in which a large file takes space, like a record of ZFS. So a few sectors can fill a disk.
const extentBytes = 1 << 20

// sector is never modified, so versions of a file share it. nil is a hole, and so is each sector of zeros.
type sector *[SectorBytes]byte

// content is one version of a file.
type content struct {
	size    int64
	sectors []placedSector // ascending, without holes; the bytes beyond size are zero
}

type placedSector struct {
	index int64
	data  sector
}

func (c *content) clone() content { return content{size: c.size, sectors: slices.Clone(c.sectors)} }

// search returns the position in c.sectors of the first sector from an index on.
func (c *content) search(index int64) (position int, isExact bool) {
	return slices.BinarySearchFunc(c.sectors, index, func(s placedSector, index int64) int { return cmp.Compare(s.index, index) })
}

func (c *content) get(index int64) sector {
	if i, isExact := c.search(index); isExact {
		return c.sectors[i].data
	}
	return nil
}

func (c *content) set(index int64, data sector) {
	i, isExact := c.search(index)
	switch {
	case isExact && data == nil:
		c.sectors = slices.Delete(c.sectors, i, i+1)
	case isExact:
		c.sectors[i].data = data
	case data != nil:
		c.sectors = slices.Insert(c.sectors, i, placedSector{index, data})
	}
}

var zeros [SectorBytes]byte

// patched returns a sector in which data have replaced the bytes at an offset.
func patched(old sector, offset int64, data []byte) sector {
	if len(data) == SectorBytes && [SectorBytes]byte(data) == zeros {
		return nil
	}

	next := new([SectorBytes]byte)
	if old != nil {
		*next = *old
	}
	copy(next[offset:], data)
	if *next == zeros {
		return nil
	}
	return next
}

func (c *content) resize(size int64) {
	if size < c.size {
		last := size / SectorBytes
		c.set(last, patched(c.get(last), size%SectorBytes, zeros[size%SectorBytes:]))
		beyond, _ := c.search(last + 1)
		c.sectors = c.sectors[:beyond]
	}
	c.size = size
}

// read fills data from an offset on, and returns how many bytes the file has there.
func (c *content) read(data []byte, offset int64) int {
	data = data[:max(min(int64(len(data)), c.size-offset), 0)]
	clear(data)

	first, _ := c.search(offset / SectorBytes)
	for _, s := range c.sectors[first:] {
		at := s.index*SectorBytes - offset
		if at >= int64(len(data)) {
			break
		}
		copy(data[max(at, 0):], s.data[max(-at, 0):])
	}
	return len(data)
}

func (c *content) allocatedBytes() (bytes int64) {
	lastExtent := int64(-1)
	for _, s := range c.sectors {
		if extent := s.index * SectorBytes / extentBytes; extent != lastExtent {
			lastExtent = extent
			bytes += min(extentBytes, c.size)
		}
	}
	return bytes
}
