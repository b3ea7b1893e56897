//go:build linux && amd64

package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// The host and the guest each write one file in a share.
const (
	hostsNote  = "note-of-the-host"
	guestsNote = "note-of-the-guest"
)

// mountShares mounts the shares in p.Share, prints the host's note in each, and writes the guest's
// note if possible.
func mountShares(out *pid1.Console, p testparams.Params) {
	note := fmt.Sprintf("uid=%s attempt=%d\n", p.UID, p.Attempt)
	for _, tag := range splitList(p.Share) {
		if err := mountShare(out, tag, note); err != nil {
			out.Printf("error: share %s: %v", tag, err)
		}
	}
}

// mountFileSystems mounts the shares and disks in p.Mount.
func mountFileSystems(out *pid1.Console, p testparams.Params) {
	for _, entry := range splitList(p.Mount) {
		if err := mountFileSystem(p, entry); err != nil {
			out.Printf("error: mount %s: %v", entry, err)
		}
	}
}

func mountFileSystem(p testparams.Params, entry string) (err error) {
	kind, rest, _ := strings.Cut(entry, ":")
	source, dir, _ := strings.Cut(rest, ":")
	if kind != "virtiofs" {
		source, _, err = findDisk(p.Params, source)
		if err != nil {
			return err
		}
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return unix.Mount(source, dir, kind, 0, "")
}

func mountShare(out *pid1.Console, tag, note string) error {
	dir := filepath.Join("/run", filepath.Base(tag))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(tag, dir, "virtiofs", 0, ""); err != nil {
		return os.NewSyscallError("mount", err)
	}

	held, err := os.ReadFile(filepath.Join(dir, hostsNote))
	if err != nil {
		return err
	}
	out.Printf("share %s holds %q", tag, bytes.TrimSpace(held))

	err = os.WriteFile(filepath.Join(dir, guestsNote), []byte(note), 0o644)
	if errors.Is(err, unix.EROFS) {
		out.Printf("share %s is read-only", tag)
		return nil
	}
	if err != nil {
		return err
	}
	out.Printf("share %s has a note now", tag)
	return nil
}
