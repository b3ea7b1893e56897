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

	return bindAt(filepath.Join(stagingDir, abi.ContentName), m.Path)
}

func (m Mount) mountBind() error {
	if err := bindAt(m.Bind, m.Path); err != nil {
		return err
	}
	if !m.ReadOnly {
		return nil
	}
	return unix.Mount("", m.Path, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, "")
}

// bindAt mounts a file or a directory at a second path.
func bindAt(source, target string) error {
	content, err := os.Stat(source)
	if err != nil {
		return err
	}
	if err := ensureMountPoint(target, content); err != nil {
		return err
	}
	return unix.Mount(source, target, "", unix.MS_BIND, "")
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
		path = followDanglingLink(path)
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

// followDanglingLink returns the missing target of a link, or else path. In an image without time zones, /etc/localtime is such a link.
func followDanglingLink(path string) string {
	target, err := os.Readlink(path)
	if err != nil {
		return path
	}
	if filepath.IsAbs(target) {
		return target
	}
	return filepath.Join(filepath.Dir(path), target)
}

func createEmptyFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, nil, 0o644)
}
