//go:build linux && amd64

package main

import (
	"bytes"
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
	countBytes = 8 // the size of a number, which is repeated to fill its page
)

// openCounter returns a function that stores a number on a disk, and the number after the highest
// stored one. Without p.Count, put does nothing.
func openCounter(out *pid1.Console, p testparams.Params) (put func(int) error, first int) {
	if p.Count == "" {
		return func(int) error { return nil }, 1
	}

	disk, highest, err := openCountDisk(p)
	if err != nil {
		return func(int) error { return err }, 1
	}
	out.Printf("disk %s has counted to %d", p.Count, highest)
	return func(n int) error { return putCount(disk, n) }, highest + 1
}

// openCountDisk returns the disk in p.Count, and the highest number on it.
func openCountDisk(p testparams.Params) (disk *os.File, highest int, err error) {
	device, _, err := findDisk(p.Params, p.Count)
	if err != nil {
		return nil, 0, err
	}
	disk, err = os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return nil, 0, err
	}

	head := make([]byte, 2*countBytes)
	for slot := range int64(countSlots) {
		if _, err := disk.ReadAt(head, slot*countPage); err != nil {
			return nil, 0, err
		}

		// A new volume has a file system, whose blocks don't repeat a positive number.
		if bytes.Equal(head[:countBytes], head[countBytes:]) {
			highest = max(highest, int(binary.LittleEndian.Uint64(head)))
		}
	}
	return disk, highest, nil
}

func putCount(disk *os.File, n int) error {
	page := make([]byte, countPage)
	for i := 0; i < len(page); i += countBytes {
		binary.LittleEndian.PutUint64(page[i:], uint64(n))
	}

	slot := int64(n % countSlots)
	if _, err := disk.WriteAt(page, slot*countPage); err != nil {
		return fmt.Errorf("count to %d: %w", n, err)
	}
	return disk.Sync()
}
