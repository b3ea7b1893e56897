//go:build linux && amd64

package main

import (
	"crypto/sha256"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// reportHostKey mounts the disk with the serial host-key as a NixOS guest does, and prints a
// hash of the key. The key itself must not be in the console log.
func reportHostKey(out *pid1.Console, p boot.Params) {
	device, _, err := findDisk(p, "host-key")
	if err != nil {
		return // most guests have no such disk
	}

	key, err := readHostKey(device)
	if err != nil {
		out.Printf("error: host key: %v", err)
		return
	}
	out.Printf("host key has the hash %x", sha256.Sum256(key))
}

func readHostKey(device string) ([]byte, error) {
	const dir = "/run/host-key"
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := unix.Mount(device, dir, "erofs", unix.MS_RDONLY, ""); err != nil {
		return nil, err
	}
	return os.ReadFile(dir + "/ssh_host_ed25519_key")
}
