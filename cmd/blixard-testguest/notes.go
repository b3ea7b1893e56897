//go:build linux && amd64

package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testmarks"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// A note identifies the last VM that wrote a disk. The note is written at a fixed offset, and at the
// end of the disk to prove its size. Package testmarks adds a history of all starts.
const (
	noteBytes = 512
	noteAt    = 1 << 20
)

// leaveNotes prints the note on each disk in p.Note, and replaces it on writable disks.
func leaveNotes(out *pid1.Console, p testparams.Params) {
	for _, serial := range splitList(p.Note) {
		if err := leaveNote(out, serial, p); err != nil {
			out.Printf("error: disk %s: %v", serial, err)
		}
	}
}

func leaveNote(out *pid1.Console, serial string, p testparams.Params) error {
	device, readOnly, err := findDisk(p.Params, serial)
	if err != nil {
		return err
	}
	mode := os.O_RDWR | os.O_SYNC
	if readOnly {
		mode = os.O_RDONLY
	}
	disk, err := os.OpenFile(device, mode, 0)
	if err != nil {
		return err
	}
	defer disk.Close() // writeNote syncs

	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	held := make([]byte, noteBytes)
	if _, err := disk.ReadAt(held, noteAt); err != nil {
		return err
	}
	out.Printf("disk %s of %d holds %q", serial, size, bytes.TrimRight(held, "\x00"))

	mark := "" // Append then only reads the marks
	if !readOnly {
		mark = newMark(p)
	}
	marks, err := testmarks.Append(disk, testmarks.Offset, mark)
	if err != nil {
		return err
	}
	out.Printf("disk %s has the marks %s", serial, strings.Join(marks, " "))

	if readOnly {
		out.Printf("disk %s is read-only", serial)
		return nil
	}
	if err := writeNote(disk, size, fmt.Sprintf("uid=%s attempt=%d", p.UID, p.Attempt)); err != nil {
		return err
	}
	out.Printf("disk %s has a note now", serial)
	return nil
}

// newMark returns a name for this start: the attempt, and the lowest bits of the time.
func newMark(p testparams.Params) string {
	return fmt.Sprintf("%d-%x", p.Attempt, time.Now().UnixNano()&0xffffff)
}

// writeNote writes a text to both places of the note, and syncs the disk.
func writeNote(disk *os.File, size int64, text string) error {
	note := make([]byte, noteBytes)
	copy(note, text)
	for _, offset := range []int64{noteAt, size - noteBytes} {
		if _, err := disk.WriteAt(note, offset); err != nil {
			return err
		}
	}
	return disk.Sync()
}

// findDisk returns the path of the disk with a serial.
func findDisk(p boot.Params, serial string) (device string, readOnly bool, err error) {
	name, err := p.FindDisk(os.DirFS("/sys/block"), serial)
	if err != nil {
		return "", false, err
	}
	ro, err := os.ReadFile("/sys/block/" + name + "/ro")
	readOnly = strings.TrimSpace(string(ro)) == "1"
	return "/dev/" + name, readOnly, err
}

// splitList returns the items of a parameter that is separated by commas.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}
