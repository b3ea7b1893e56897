package blockserver

import (
	"fmt"
	"io"
	"os"
)

// Before a block server first overwrites a block of a captured disk, it copies the block to a scratch file, and then marks
// it there. The daemon reads both files itself, without a lock.
//
//	the saved blocks, at their offsets in the disk | one byte for each block, which is 1 if it is saved

const savedBlockBytes = 64 << 10

// keeper is a block server's side of one capture.
type keeper struct {
	scratch   *os.File
	marked    []byte // one bit for each block
	isHolding bool   // the guest's writes wait
	err       error  // why the capture has ended
}

// save must return before a range of the disk is changed.
func (k *keeper) save(disk *watchedFile, offset, length uint64) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if k.marked == nil {
		k.marked = make([]byte, disk.size/savedBlockBytes/8+1)
	}

	end := min(offset+length, disk.size)
	for block := offset / savedBlockBytes; block*savedBlockBytes < end; block++ {
		bit := byte(1) << (block % 8)
		if k.marked[block/8]&bit != 0 {
			continue
		}
		if err := k.saveBlock(disk, block); err != nil {
			return fmt.Errorf("save the data that the guest overwrites: %w", err)
		}
		k.marked[block/8] |= bit
	}
	return nil
}

func (k *keeper) saveBlock(disk *watchedFile, block uint64) error {
	start := block * savedBlockBytes
	old, err := disk.Read(start, min(savedBlockBytes, disk.size-start)) // nil for a hole, which stays one
	if err != nil {
		return err
	}
	if _, err := k.scratch.WriteAt(old, int64(start)); err != nil {
		return err
	}
	_, err = k.scratch.WriteAt([]byte{1}, int64(disk.size+block))
	return err
}

// ReadAt fills buf with the fixed content. The offset must be that of a piece.
func (c *Capture) ReadAt(buf []byte, offset int64) (int, error) {
	// The disk comes first. If a block has no mark afterwards, the writer had not begun to overwrite it.
	if _, err := c.disk.ReadAt(buf, offset); err != nil {
		return 0, err
	}
	marks := make([]byte, (len(buf)+savedBlockBytes-1)/savedBlockBytes)
	if _, err := c.scratch.ReadAt(marks, c.size+offset/savedBlockBytes); err != nil && err != io.EOF {
		return 0, err
	}

	for i, mark := range marks {
		if mark == 0 {
			continue
		}
		start := i * savedBlockBytes
		block := buf[start:min(start+savedBlockBytes, len(buf))]
		if _, err := c.scratch.ReadAt(block, offset+int64(start)); err != nil {
			return 0, err
		}
	}
	return len(buf), nil
}
