//go:build !linux

package archive

import (
	"archive/tar"
	"os"
)

// createNode creates nothing. Without mknodat, links of the archive could lead a path out of the destination.
func (*unpacker) createNode(*os.Root, string, *tar.Header) error { return errNoSpecialFiles }
