// Package overwrite keeps the content that a file has at one moment, while the file is being written (copy-before-write).
//
// Before a block is first overwritten, a [Saver] copies it to a scratch file, and then marks it there:
//
//	the saved blocks, at their offsets in the file | one byte for each block, which is 1 if it is saved
//
// A [Reader] needs only the two files and no lock, so it can be in another process. A block server calls its Saver
// itself. For any other writer, a [Watch] has the kernel report each access.
package overwrite

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const blockBytes = 64 << 10

// Saver fills the scratch file. After an error, the content of the moment is lost.
type Saver struct {
	// Scratch is at first all holes.
	Scratch *os.File
	// Size is that of the content, in bytes.
	Size int64

	marked []byte // one bit for each block
}

// Save must return before a range of the file is changed.
func (s *Saver) Save(file *os.File, offset, length int64) error {
	if s.marked == nil {
		s.marked = make([]byte, s.Size/blockBytes/8+1)
	}

	end := offset + min(length, s.Size-offset)
	for block := offset / blockBytes; block*blockBytes < end; block++ {
		bit := byte(1) << (block % 8)
		if s.marked[block/8]&bit != 0 {
			continue
		}
		if err := s.saveBlock(file, block); err != nil {
			return fmt.Errorf("save the data that the guest overwrites: %w", err)
		}
		s.marked[block/8] |= bit
	}
	return nil
}

func (s *Saver) saveBlock(file *os.File, block int64) error {
	start := block * blockBytes
	length := min(blockBytes, s.Size-start)

	// A guest may trim most of its disk, so holes must cost little time and no space.
	nextData, err := file.Seek(start, unix.SEEK_DATA)
	isHole := errors.Is(err, unix.ENXIO) || (err == nil && nextData >= start+length)
	if !isHole {
		old := make([]byte, length)
		if _, err := file.ReadAt(old, start); err != nil {
			return err
		}
		if _, err := s.Scratch.WriteAt(old, start); err != nil {
			return err
		}
	}

	_, err = s.Scratch.WriteAt([]byte{1}, s.Size+block)
	return err
}

// Reader reads the content of the moment. The data are valid if the Saver has not failed or ended until afterwards.
type Reader struct {
	File, Scratch *os.File
	Size          int64
}

// ReadAt fills buf, which must not reach beyond the size. The offset must be a multiple of 64 KiB.
func (r Reader) ReadAt(buf []byte, offset int64) (int, error) {
	// The file comes first. If a block has no mark afterwards, the writer had not begun to overwrite it.
	if _, err := r.File.ReadAt(buf, offset); err != nil {
		return 0, err
	}
	marks := make([]byte, (len(buf)+blockBytes-1)/blockBytes)
	if _, err := r.Scratch.ReadAt(marks, r.Size+offset/blockBytes); err != nil && err != io.EOF {
		return 0, err
	}

	for i, mark := range marks {
		if mark == 0 {
			continue
		}
		start := i * blockBytes
		block := buf[start:min(start+blockBytes, len(buf))]
		if _, err := r.Scratch.ReadAt(block, offset+int64(start)); err != nil {
			return 0, err
		}
	}
	return len(buf), nil
}
