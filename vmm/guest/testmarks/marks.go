// Package testmarks lets guests record their starts on their disks.
//
// Each start appends one mark. A test can then distinguish the right disk from an empty disk, an
// older copy and another VM's disk.
package testmarks

import (
	"bytes"
	"fmt"
	"io"
	"strings"
)

// Offset is the offset of the marks on a raw disk, and Bytes is their total size.
const (
	Offset = 1<<20 + 8192
	Bytes  = 8192
)

// Disk is a device or file that stores marks.
type Disk interface {
	io.ReaderAt
	io.WriterAt
}

// Append adds a mark to those at an offset, and returns all of them. An empty mark is
// not written. The oldest ones are dropped when there is no space left.
func Append(disk Disk, at int64, mark string) ([]string, error) {
	area := make([]byte, Bytes)
	n, err := disk.ReadAt(area, at)
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("read the marks: %w", err)
	}
	if n < Bytes {
		clear(area[n:])
	}

	marks := strings.Fields(string(bytes.TrimRight(area, "\x00")))
	if mark == "" {
		return marks, nil
	}

	marks = append(marks, mark)
	text := strings.Join(marks, " ")
	for len(text) > Bytes {
		marks = marks[1:]
		text = strings.Join(marks, " ")
	}

	clear(area)
	copy(area, text)
	if _, err := disk.WriteAt(area, at); err != nil {
		return marks, fmt.Errorf("write the marks: %w", err)
	}
	return marks, nil
}
