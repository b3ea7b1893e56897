//go:build linux && amd64

package main

import (
	"bytes"
	"fmt"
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
	for _, serial := range strings.FieldsFunc(p.Note, func(r rune) bool { return r == ',' }) {
		if err := leaveNote(out, serial, p); err != nil {
			out.Printf("error: disk %s: %v", serial, err)
		}
	}
}

func leaveNote(out *pid1.Console, serial string, p testparams.Params) error {
	dev, readOnly, err := findDisk(p.Params, serial)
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
	all, err := testmarks.Append(f, testmarks.Offset, mark)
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

func findDisk(p boot.Params, name string) (dev string, readOnly bool, err error) {
	if dev, err = p.FindDisk(os.DirFS("/sys/block"), name); err != nil {
		return "", false, err
	}
	ro, err := os.ReadFile("/sys/block/" + dev + "/ro")
	return "/dev/" + dev, strings.TrimSpace(string(ro)) == "1", err
}
