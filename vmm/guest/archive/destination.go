package archive

import (
	"archive/tar"
	"fmt"
	"io/fs"
	"os"
)

// checkDestination rejects a path that the top entry must not replace, such as /dev/null or /dev/stdout.
func checkDestination(path string, top *tar.Header) error {
	if info, err := os.Stat(path); err == nil && isSpecial(info) {
		return specialFileError(path)
	}

	_, err := os.Readlink(path)
	isLink := err == nil
	if isLink && top.Typeflag != tar.TypeSymlink {
		return fmt.Errorf("%s is a symbolic link: name its target, or remove it", path)
	}
	return nil
}

// isSpecial reports whether a file is something else than a regular file, a directory or a symbolic link.
func isSpecial(info fs.FileInfo) bool {
	return info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0
}

func specialFileError(path string) error {
	return fmt.Errorf("%.200q is a device, a pipe or a socket, and is not replaced", path)
}
