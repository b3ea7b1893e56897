package container

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// mountContent mounts the file or directory abi.ContentName, and creates a mount point of the same kind if necessary.
func (m Mount) mountContent(p boot.Params) error {
	source, kind, err := m.contentSource(p)
	if err != nil {
		return err
	}

	defer func() { _ = os.Remove(stagingDir) }() // at worst, an empty directory remains
	if err := mountAt(source, stagingDir, kind, m.flags(), ""); err != nil {
		return err
	}
	defer func() { _ = unix.Unmount(stagingDir, unix.MNT_DETACH) }() // a lazy unmount works on a busy mount too

	contentPath := filepath.Join(stagingDir, abi.ContentName)
	content, err := os.Stat(contentPath)
	if err != nil {
		return err
	}
	if err := ensureMountPoint(m.Path, content); err != nil {
		return err
	}
	return unix.Mount(contentPath, m.Path, "", unix.MS_BIND, "")
}

// contentSource returns the share or the device that has the content, and the type of its file system.
func (m Mount) contentSource(p boot.Params) (source, kind string, err error) {
	if m.Share != "" {
		return m.Share, "virtiofs", nil
	}
	device, err := findDisk(p, m.Disk)
	return device, "erofs", err
}

// ensureMountPoint creates a file or a directory like content, unless path exists.
func ensureMountPoint(path string, content fs.FileInfo) error {
	existing, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if content.IsDir() {
			return os.MkdirAll(path, 0o755)
		}
		return createEmptyFile(path)
	}

	// The mount reports any other error.
	if err == nil && existing.IsDir() != content.IsDir() {
		return errors.New("only one of the local path and the path in the image is a directory")
	}
	return nil
}

func createEmptyFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, nil, 0o644)
}
