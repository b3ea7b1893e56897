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
	b := make([]byte, Bytes)
	n, err := disk.ReadAt(b, at)
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("read the marks: %w", err)
	}
	if n < Bytes {
		clear(b[n:])
	}
	all := strings.Fields(string(bytes.TrimRight(b, "\x00")))
	if mark == "" {
		return all, nil
	}

	all = append(all, mark)
	text := strings.Join(all, " ")
	for len(text) > Bytes {
		all = all[1:]
		text = strings.Join(all, " ")
	}

	clear(b)
	copy(b, text)
	if _, err := disk.WriteAt(b, at); err != nil {
		return all, fmt.Errorf("write the marks: %w", err)
	}
	return all, nil
}
