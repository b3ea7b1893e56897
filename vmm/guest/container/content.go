package container

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// mountContent mounts the file or directory abi.ContentName, and creates a mount point of the same kind if necessary.
func (m Mount) mountContent(p boot.Params) (err error) {
	source := m.Share
	kind := "virtiofs"
	if m.Share == "" {
		kind = "erofs"
		if source, err = findDisk(p, m.Disk); err != nil {
			return err
		}
	}
	var flags uintptr
	if m.ReadOnly {
		flags = unix.MS_RDONLY
	}

	defer func() { _ = os.Remove(stagingDir) }() // at worst, an empty directory remains
	if err := mountAt(source, stagingDir, kind, flags, ""); err != nil {
		return err
	}
	defer func() { _ = unix.Unmount(stagingDir, unix.MNT_DETACH) }() // a lazy unmount works on a busy mount too

	source = filepath.Join(stagingDir, abi.ContentName)
	content, err := os.Stat(source)
	if err != nil {
		return err
	}
	switch target, missing := os.Stat(m.Path); {
	case errors.Is(missing, fs.ErrNotExist) && content.IsDir():
		err = os.MkdirAll(m.Path, 0o755)
	case errors.Is(missing, fs.ErrNotExist):
		err = cmp.Or(os.MkdirAll(filepath.Dir(m.Path), 0o755), os.WriteFile(m.Path, nil, 0o644))
	case missing == nil && target.IsDir() != content.IsDir():
		err = errors.New("only one of the local path and the path in the image is a directory")
	}
	if err != nil {
		return err
	}
	return unix.Mount(source, m.Path, "", unix.MS_BIND, "")
}
