package archive

import (
	"archive/tar"
	"os"

	"golang.org/x/sys/unix"
)

// nodeKinds has the file type of mknod(2) for each type of a tar entry.
var nodeKinds = map[byte]uint32{
	tar.TypeFifo:  unix.S_IFIFO,
	tar.TypeChar:  unix.S_IFCHR,
	tar.TypeBlock: unix.S_IFBLK,
}

// createNode creates a FIFO or a device.
func (u *unpacker) createNode(root *os.Root, name string, header *tar.Header) error {
	kind := nodeKinds[header.Typeflag]
	device := unix.Mkdev(uint32(header.Devmajor), uint32(header.Devminor))
	permissions := uint32(header.Mode & 0o777)

	return inParent(root, name, func(dir int, base string) error {
		if err := unix.Mknodat(dir, base, kind|0o600, int(device)); err != nil {
			return err
		}
		if err := u.setOwner(root, name, header); err != nil {
			return err
		}
		if err := unix.Fchmodat(dir, base, permissions, 0); err != nil {
			return err
		}
		return setTime(root, name, header.ModTime)
	})
}
