package archive

import (
	"archive/tar"
	"cmp"
	"os"

	"golang.org/x/sys/unix"
)

// createNode creates a FIFO or a device.
func (u *unpacker) createNode(root *os.Root, name string, h *tar.Header) error {
	kind := map[byte]uint32{tar.TypeFifo: unix.S_IFIFO, tar.TypeChar: unix.S_IFCHR, tar.TypeBlock: unix.S_IFBLK}[h.Typeflag]
	return inParent(root, name, func(dir int, base string) error {
		if err := unix.Mknodat(dir, base, kind|0o600, int(unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor)))); err != nil {
			return err
		}
		return cmp.Or(u.setOwner(root, name, h), unix.Fchmodat(dir, base, uint32(h.Mode&0o777), 0), setTime(root, name, h.ModTime))
	})
}
