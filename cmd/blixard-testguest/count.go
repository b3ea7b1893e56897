//go:build linux && amd64

package main

import (
	"encoding/binary"
	"fmt"
	"os"

	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// The guest's counter is stored on a disk, in a ring of pages: number n goes to slot n % countSlots.
// Each number is flushed before it is printed. So a printed number that is missing from the disk
// proves a lost write.
const (
	countSlots = 128
	countPage  = 4096
)

// openCounter returns a function that stores a number on a disk, and the number after the highest
// stored one. Without p.Count, put does nothing.
func openCounter(out *pid1.Console, p testparams.Params) (put func(int) error, first int) {
	if p.Count == "" {
		return func(int) error { return nil }, 1
	}
	f, last, err := openCountDisk(p)
	if err != nil {
		return func(int) error { return err }, 1
	}
	out.Printf("disk %s has counted to %d", p.Count, last)
	return func(n int) error { return putCount(f, n) }, last + 1
}

func openCountDisk(p testparams.Params) (*os.File, int, error) {
	dev, _, err := findDisk(p.Params, p.Count)
	if err != nil {
		return nil, 0, err
	}
	f, err := os.OpenFile(dev, os.O_RDWR, 0)
	if err != nil {
		return nil, 0, err
	}
	last := 0
	slot := make([]byte, 8)
	for i := range int64(countSlots) {
		if _, err := f.ReadAt(slot, i*countPage); err != nil {
			return nil, 0, err
		}
		last = max(last, int(binary.LittleEndian.Uint64(slot)))
	}
	return f, last, nil
}

func putCount(f *os.File, n int) error {
	page := make([]byte, countPage)
	for i := 0; i < len(page); i += 8 {
		binary.LittleEndian.PutUint64(page[i:], uint64(n))
	}
	if _, err := f.WriteAt(page, int64(n%countSlots)*countPage); err != nil {
		return fmt.Errorf("count to %d: %w", n, err)
	}
	return f.Sync()
}
