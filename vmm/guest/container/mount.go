package container

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A tree is a copy of a mount that is not attached anywhere yet; see open_tree(2). Trees carry the agent's mounts into
// the namespace of a container.

func cloneTree(path string, flags uint) (*os.File, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|flags)
	if err != nil {
		return nil, &fs.PathError{Op: "bind", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// cloneBeneath is cloneTree for the result of openBeneath.
func cloneBeneath(dir, subpath string) (*os.File, error) {
	source, err := openBeneath(dir, subpath)
	if err != nil {
		return nil, err
	}
	defer source.Close()

	fd, err := unix.OpenTree(int(source.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return nil, os.NewSyscallError("open_tree", err)
	}
	return os.NewFile(uintptr(fd), source.Name()), nil
}

// openBeneath returns an O_PATH descriptor of a path in a directory. As in Docker, links are followed while they stay inside.
func openBeneath(dir, subpath string) (*os.File, error) {
	base, err := os.OpenFile(dir, unix.O_PATH, 0)
	if err != nil || subpath == "" {
		return base, err
	}
	defer base.Close()

	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_MAGICLINKS}
	fd, err := unix.Openat2(int(base.Fd()), subpath, how)
	for retries := 1000; err == unix.EAGAIN && retries > 0; retries-- { // ".." fails during any rename or mount in the guest
		fd, err = unix.Openat2(int(base.Fd()), subpath, how)
	}
	if err == unix.EXDEV {
		return nil, fmt.Errorf("a symbolic link in the subpath %s leads out of the volume", subpath)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: subpath, Err: err}
	}
	return os.NewFile(uintptr(fd), subpath), nil
}

// attachTree mounts a tree, and creates a mount point of the same kind if necessary.
func attachTree(tree *os.File, path string) error {
	content, err := tree.Stat()
	if err != nil {
		return err
	}
	if err := ensureMountPoint(path, content); err != nil {
		return err
	}

	err = unix.MoveMount(int(tree.Fd()), "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
	return os.NewSyscallError("move_mount", err)
}

// restrictTree adds an attribute such as unix.MOUNT_ATTR_RDONLY to all mounts of a tree. This requires Linux 5.12.
func restrictTree(tree *os.File, attribute uint64) error {
	err := unix.MountSetattr(int(tree.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: attribute})
	return os.NewSyscallError("mount_setattr", err)
}

// remount replaces the flags of one mount, and not those of its file system.
func remount(path string, flags uintptr) error {
	return os.NewSyscallError("remount "+path, unix.Mount("", path, "", unix.MS_REMOUNT|unix.MS_BIND|flags, ""))
}

// moveToRoot makes a tree the root directory, as switch_root(8) does: an initramfs does not support pivot_root. The tree
// covers the root of the namespace, so ".." can't leave it, also after another chroot.
func moveToRoot(tree *os.File) error {
	if err := unix.MoveMount(int(tree.Fd()), "", unix.AT_FDCWD, "/", unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return err
	}
	return changeRoot(tree)
}

func (m Mount) isVolume() bool { return m.Disk != "" && !m.Content }

// sourceDir returns where the agent mounts the disk or the share, or "" for other mounts.
func (m Mount) sourceDir() string {
	switch {
	case m.Disk != "":
		return filepath.Join(disksDir, m.Disk)
	case m.Share != "":
		return filepath.Join(sharesDir, m.Share)
	}
	return ""
}

// attach mounts m in the root directory of a container. Only a disk and a share have a tree.
func (m Mount) attach(tree *os.File) error {
	if m.Tmpfs != nil {
		return m.Tmpfs.mount(m.Path)
	}
	if m.Bind != "" {
		bound, err := cloneTree(m.Bind, 0)
		if err != nil {
			return err
		}
		defer bound.Close()
		tree = bound
	}

	if err := attachTree(tree, m.Path); err != nil {
		return err
	}
	if !m.ReadOnly {
		return nil
	}

	err := restrictTree(tree, unix.MOUNT_ATTR_RDONLY)
	if errors.Is(err, unix.ENOSYS) { // such a kernel runs no pod, so nothing can have redirected the path
		return remount(m.Path, unix.MS_RDONLY)
	}
	return err
}

func (m Mount) mountError(err error) error {
	return fmt.Errorf("mount %s at %s: %w", cmp.Or(m.Volume, m.Disk, m.Share, m.Bind, "a tmpfs"), m.Path, err)
}

// mount mounts a tmpfs. As in Docker, it has the mode of an existing directory, unless its options have one.
func (t Tmpfs) mount(dir string) error {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		if err := unix.Chmod(dir, 0o1777); err != nil { // later starts find this mode
			return err
		}
		if err := unix.Stat(dir, &st); err != nil {
			return err
		}
	}

	options := fmt.Sprintf("mode=%o,%s", st.Mode&0o7777, t.Data)
	return mountAt("tmpfs", dir, "tmpfs", uintptr(t.Flags), options)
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

	// Unlike open, mknod never touches a file that another container has put there meanwhile.
	if err := unix.Mknod(path, unix.S_IFREG|0o644, 0); err != nil && err != unix.EEXIST {
		return &fs.PathError{Op: "create", Path: path, Err: err}
	}
	return nil
}

// mountAt mounts a file system at a directory, which it creates if necessary.
func mountAt(source, dir, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil && !errors.Is(err, unix.EROFS) {
		return err
	}
	if err := unix.Mount(source, dir, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s (%s) at %s: %w", source, kind, dir, err)
	}
	return nil
}

func ioctl[T any](f *os.File, request uintptr, value *T) error {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(value)))
	if errno != 0 {
		return errno
	}
	return nil
}
