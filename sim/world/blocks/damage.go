package blocks

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The methods in this file are what a misbehaving disk does to a copy. No block server notices them at once.

// rottenBit marks the values that no guest has written. Initial content has the bit above it.
const rottenBit = 1 << 30

// IsRotten reports whether the value of a sector comes from Copy.Rot.
func IsRotten(value uint32) bool { return value>>30 == 1 }

// FileSectors returns the present size of the file.
func (c *Copy) FileSectors() int { return c.file.sectors }

// Rot durably gives a sector within the file a new value that no guest has written.
func (c *Copy) Rot(sector int) {
	c.Ledger.lastValue++
	c.file.setDurably(sector, rottenBit|c.Ledger.lastValue)
}

// SetUnreadable lets each read of a sector fail until the sector is written, or succeed again.
func (c *Copy) SetUnreadable(sector int, isUnreadable bool) {
	c.file.isUnreadable[sector] = isUnreadable
}

// IsUnreadable reports whether a read of a sector fails.
func (c *Copy) IsUnreadable(sector int) bool { return c.file.isUnreadable[sector] }

// Shrink durably cuts the file to fewer sectors.
func (c *Copy) Shrink(sectors int) {
	for i := sectors; i < c.file.sectors; i++ {
		c.file.setDurably(i, 0)
		c.file.isUnreadable[i] = false
	}
	c.file.sectors = sectors
	c.file.durableSectors = min(c.file.durableSectors, sectors)
}

// Image is the directory of a copy at one moment.
type Image struct {
	Label   *logv1.CopyLabel
	Content Content
	sectors int
}

// TakeImage returns the directory as a snapshot of its file system would have it.
func (c *Copy) TakeImage() Image {
	return Image{Label: c.Label, Content: c.Content(), sectors: c.file.sectors}
}

// PutBack ends the block servers of the copy, and durably replaces its directory with an image.
func (c *Copy) PutBack(image Image) {
	c.KillBlockServers()

	c.Label = image.Label
	for i, value := range image.Content {
		c.file.setDurably(i, value)
	}
	c.file.sectors = image.sectors
	c.file.durableSectors = image.sectors
}

// CloneTo returns a copy on another host, with the key and the present directory of c.
func (c *Copy) CloneTo(host Host) *Copy {
	clone := NewCopy(host, c.Ledger, c.Label, c.file.sectors, c.Content())
	clone.Key = c.Key
	clone.Sectors = c.Sectors
	clone.Saved = slices.Clone(c.Saved)
	return clone
}

// SavedSector is a version that a copy has lost to another copy.
type SavedSector struct {
	Sector int
	Value  uint32
}

// HasSaved reports whether the copy has saved a value of a sector.
func (c *Copy) HasSaved(sector int, value uint32) bool {
	return slices.Contains(c.Saved, SavedSector{sector, value})
}

func (h *history) setDurably(sector int, value uint32) {
	h.forgotten[sector] += len(h.values[sector])
	h.values[sector] = []uint32{value}
}
