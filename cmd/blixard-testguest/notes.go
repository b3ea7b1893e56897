//go:build linux && amd64

package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/guest/marks"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// A note identifies the last VM that wrote a disk. The note is written at a fixed offset, and at the
// end of the disk to prove its size. Package marks adds a history of all starts.
const (
	noteBytes = 512
	noteAt    = 1 << 20
)

// leaveNotes prints the note on each disk in p.Note, and replaces it on writable disks.
func leaveNotes(out *pid1.Console, p testparams.Params) {
	for _, serial := range strings.FieldsFunc(p.Note, func(r rune) bool { return r == ',' }) {
		if err := leaveNote(out, serial, p); err != nil {
			out.Printf("error: disk %s: %v", serial, err)
		}
	}
}

func leaveNote(out *pid1.Console, serial string, p testparams.Params) error {
	dev, readOnly, err := diskBySerial(serial)
	if err != nil {
		return err
	}
	flag := os.O_RDWR | os.O_SYNC
	if readOnly {
		flag = os.O_RDONLY
	}
	f, err := os.OpenFile(dev, flag, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, 2)
	if err != nil {
		return err
	}
	held := make([]byte, noteBytes)
	if _, err := f.ReadAt(held, noteAt); err != nil {
		return err
	}
	out.Printf("disk %s of %d holds %q", serial, size, bytes.TrimRight(held, "\x00"))
	mark := fmt.Sprintf("%d-%x", p.Attempt, time.Now().UnixNano()&0xffffff)
	if readOnly {
		mark = ""
	}
	all, err := marks.Append(f, marks.Offset, mark)
	if err != nil {
		return err
	}
	out.Printf("disk %s has the marks %s", serial, strings.Join(all, " "))
	if readOnly {
		out.Printf("disk %s is read-only", serial)
		return nil
	}
	mine := make([]byte, noteBytes)
	copy(mine, fmt.Sprintf("uid=%s attempt=%d", p.UID, p.Attempt))
	for _, at := range []int64{noteAt, size - noteBytes} {
		if _, err := f.WriteAt(mine, at); err != nil {
			return err
		}
	}
	if err := f.Sync(); err != nil {
		return err
	}
	out.Printf("disk %s has a note now", serial)
	return nil
}

func diskBySerial(serial string) (dev string, readOnly bool, err error) {
	disks, err := filepath.Glob("/sys/block/vd*")
	if err != nil {
		return "", false, err
	}
	for _, d := range disks {
		b, err := os.ReadFile(filepath.Join(d, "serial"))
		if err != nil || strings.TrimSpace(string(b)) != serial {
			continue
		}
		ro, err := os.ReadFile(filepath.Join(d, "ro"))
		return "/dev/" + filepath.Base(d), strings.TrimSpace(string(ro)) == "1", err
	}
	return "", false, fmt.Errorf("none of %d disks has that serial", len(disks))
}
