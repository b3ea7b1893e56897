package blocks

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// MaxSectors is the size of the largest file.
const MaxSectors = 12

// SectorBytes is the size of a sector, and of its value.
const SectorBytes = 4

// Content is the value of each sector. Sectors beyond the end of a file are zero.
type Content [MaxSectors]uint32

// history has a list of values for each sector, the oldest first.
type history struct {
	values    [MaxSectors][]uint32
	forgotten [MaxSectors]int
}

// position is a moment in a history.
type position [MaxSectors]int

func newHistory(c Content) (h history) {
	for i, v := range c {
		h.values[i] = []uint32{v}
	}
	return h
}

func (h *history) newest() (c Content) {
	for i, values := range h.values {
		c[i] = values[len(values)-1]
	}
	return c
}

func (h *history) end() (p position) {
	for i, values := range h.values {
		p[i] = h.forgotten[i] + len(values) - 1
	}
	return p
}

// forgetBefore removes the values that were replaced at a position.
func (h *history) forgetBefore(p position) {
	for i := range p {
		if n := p[i] - h.forgotten[i]; n > 0 {
			h.values[i] = h.values[i][n:]
			h.forgotten[i] = p[i]
		}
	}
}

// The errors of a file.
var (
	ErrFull = errors.New("no space left on device")
	ErrIO   = errors.New("input/output error")
	// ErrUnreadable is the ErrIO of a sector that Copy.SetUnreadable has struck.
	ErrUnreadable = fmt.Errorf("%w: a sector is unreadable", ErrIO)
)

// file is the simulated disk file of one copy. The first value of each sector is durable, and the others are
// in the cache.
type file struct {
	owner *Copy
	history
	sectors, durableSectors int
	isUnreadable            [MaxSectors]bool
	isGuestWriting          bool
	sender                  *ReplicationSession // whose message is being handled, or nil
}

func (f *file) Size() (uint64, error) { return uint64(f.sectors * SectorBytes), nil }

// DropCache accepts a range beyond the end of a file that has shrunk, as the kernel does.
func (f *file) DropCache(offset, length uint64) {}

func (f *file) LoadLabel() (*logv1.CopyLabel, error) { return f.owner.Label, nil }

func (f *file) SaveBeforeImage(offset, length uint64, data []byte) error {
	first, end := f.checkRange(offset, length)
	if f.fails("CopyFull") {
		return ErrFull
	}
	for i := first; i < end; i++ {
		f.owner.Saved = append(f.owner.Saved, SavedSector{i, valueAt(data, i-first)})
	}
	return nil
}

// valueAt returns the value of a sector in data, which are nil for zeros.
func valueAt(data []byte, sector int) uint32 {
	if data == nil {
		return 0
	}
	return binary.LittleEndian.Uint32(data[sector*SectorBytes:])
}

func (f *file) checkRange(offset, length uint64) (first, end int) {
	if size := uint64(f.sectors * SectorBytes); offset > size || length > size-offset {
		panic("blocks: a range is outside the file")
	}
	return int(offset / SectorBytes), int((offset + length) / SectorBytes)
}

func (f *file) fails(name string) bool {
	_, fails := f.owner.Host.Draw(name, 0, 0)
	return fails
}

// tossCoin chooses between two outcomes that a real file may have.
func (f *file) tossCoin() bool { return f.owner.Host.Random().IntN(2) == 0 }

func (f *file) Read(offset, length uint64) (data []byte, err error) {
	first, end := f.checkRange(offset, length)
	if f.fails("CopyFails") {
		return nil, ErrIO
	}
	if slices.Contains(f.isUnreadable[first:end], true) {
		return nil, ErrUnreadable
	}

	// Zeros may be a hole, which has no data.
	content := f.newest()
	hasData := slices.ContainsFunc(content[first:end], func(value uint32) bool { return value != 0 })
	if !hasData && f.tossCoin() {
		return nil, nil
	}
	return binary.Append(nil, binary.LittleEndian, content[first:end])
}

// HoleLength may take zeros for a hole, or for data.
func (f *file) HoleLength(offset uint64) (length uint64) {
	content := f.newest()
	for i := int(offset / SectorBytes); i < f.sectors && content[i] == 0 && !f.isUnreadable[i]; i++ {
		length += SectorBytes
	}
	if length > 0 && f.tossCoin() {
		return 0
	}
	return length
}

// Write may fail after any number of sectors.
func (f *file) Write(offset, length uint64, data []byte) (err error) {
	first, end := f.checkRange(offset, length)
	if f.fails("CopyFull") {
		end = first + f.owner.Host.Random().IntN(end-first+1)
		err = ErrFull
	}

	for i := first; i < end; i++ {
		value := valueAt(data, i-first)
		old := f.values[i][len(f.values[i])-1]
		if value != old && !f.isGuestWriting {
			f.owner.Ledger.observer().Overwriting(Overwrite{
				Target: f.owner,
				Source: f.sender,
				Sector: i,
				Old:    old,
				New:    value,
			})
		}
		f.values[i] = append(f.values[i], value)
		f.isUnreadable[i] = false
	}

	f.owner.Ledger.OnChange()
	return err
}

// StoreLabel may fail before or after the label is replaced.
func (f *file) StoreLabel(label *logv1.CopyLabel) (err error) {
	if f.fails("CopyFails") {
		err = ErrIO
		if f.tossCoin() {
			return err
		}
	}

	needsReport := replica.NeedsReport(f.owner.Label, label)
	f.owner.Label = label
	f.owner.Ledger.OnChange()
	if needsReport {
		f.owner.Host.Changed()
	}
	return err
}

func (f *file) Sync() error { return f.syncTo(f.end()) }

// syncTo makes the values at a position durable. A failure loses the cache.
func (f *file) syncTo(p position) error {
	if f.fails("SyncFails") {
		f.loseCache()
		return ErrIO
	}
	f.forgetBefore(p)
	f.durableSectors = f.sectors
	return nil
}

func (f *file) loseCache() {
	for i, values := range f.values {
		f.forgotten[i] += len(values) - 1
		f.values[i] = []uint32{chance.Pick(f.owner.Host.Random(), values...)}
	}
}

func (f *file) Grow(size uint64) error {
	if size > uint64(max(f.owner.Sectors, f.sectors)*SectorBytes) {
		return errors.New("the stream is larger than the volume")
	}
	f.sectors = max(f.sectors, int(size/SectorBytes))
	return nil
}

// powerOff loses the cache, and maybe a growth that was not synced.
func (f *file) powerOff() {
	f.loseCache()
	if f.sectors > f.durableSectors && f.tossCoin() {
		for f.sectors > f.durableSectors {
			f.sectors--
			f.values[f.sectors] = []uint32{0}
		}
	}
	f.durableSectors = f.sectors
}
