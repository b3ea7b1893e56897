package original

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// file is an entry of an open directory. All access goes through that directory, so a link that replaces a parent has no effect.
type file struct {
	parent *os.File
	name   string
	path   string
	depth  int
	stat   unix.Statx_t
}

// maxDepth limits the open directories.
const maxDepth = 1000

// fileID identifies a file, whatever name and mount lead to it.
type fileID struct{ device, inode uint64 }

func idOf(stat *unix.Statx_t) fileID {
	return fileID{device: unix.Mkdev(stat.Dev_major, stat.Dev_minor), inode: stat.Ino}
}

func (f *file) id() fileID   { return idOf(&f.stat) }
func (f *file) kind() uint32 { return uint32(f.stat.Mode) & unix.S_IFMT }

func (f *file) hasOtherNames() bool { return f.kind() != unix.S_IFDIR && f.stat.Nlink > 1 }

// wrap adds the path to an error. A guest has chosen the name, so it is quoted.
func (f *file) wrap(err error) error { return fmt.Errorf("%.300q: %w", f.path, err) }

// openRoot returns the file at an absolute path without symbolic links. The caller must close it.
func openRoot(path string) (*file, error) {
	parent, err := os.OpenFile(filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	root := &file{parent: parent, name: filepath.Base(path), path: path}

	// The caller has checked the path against the allowed ones, and a link may have replaced a part of it since.
	if opened, _ := os.Readlink(pathOf(parent)); opened != filepath.Dir(path) {
		root.close()
		return nil, fmt.Errorf("%s now leads to another directory", filepath.Dir(path))
	}
	if err := root.readStat(); err != nil {
		root.close()
		return nil, root.wrap(err)
	}
	return root, nil
}

// close releases the result of openRoot.
func (f *file) close() { _ = f.parent.Close() }

// pathOf returns a path that leads to an open file.
func pathOf(opened *os.File) string { return fmt.Sprint("/proc/self/fd/", opened.Fd()) }

func (f *file) readStat() error {
	return unix.Statx(int(f.parent.Fd()), f.name, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &f.stat)
}

// open opens a regular file or a directory for reading.
func (f *file) open() (*os.File, error) {
	const flags = unix.O_RDONLY | unix.O_NOFOLLOW | unix.O_NONBLOCK | unix.O_NOCTTY | unix.O_CLOEXEC
	fd, err := unix.Openat(int(f.parent.Fd()), f.name, flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) { // only the owner and root may keep the access time
		fd, err = unix.Openat(int(f.parent.Fd()), f.name, flags, 0)
	}
	if err != nil {
		return nil, err
	}
	opened := os.NewFile(uintptr(fd), f.path)

	var stat unix.Statx_t
	err = unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS, &stat)
	if err == nil && (idOf(&stat) != f.id() || uint32(stat.Mode)&unix.S_IFMT != f.kind()) {
		err = fmt.Errorf("another file has replaced it: %w", os.ErrNotExist)
	}
	if err != nil {
		return nil, errors.Join(err, opened.Close())
	}
	return opened, nil
}

// eachChild visits the entries of a directory in the order of their names. It skips what has just been deleted.
func (f *file) eachChild(visit func(*file) error) error {
	if f.depth >= maxDepth {
		return f.wrap(fmt.Errorf("it is below more than %d directories", maxDepth))
	}

	directory, err := f.open()
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return f.wrap(err)
	}
	defer directory.Close()

	names, err := directory.Readdirnames(0)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return f.wrap(err)
	}
	slices.Sort(names)

	for _, name := range names {
		child := &file{parent: directory, name: name, path: f.path + "/" + name, depth: f.depth + 1}
		err := child.readStat()
		switch {
		case errors.Is(err, os.ErrNotExist):
			continue
		case err != nil:
			return child.wrap(err)
		case child.isMountPointIn(f):
			return child.wrap(errors.New("it is a mount point, whose files belong to another file system or directory; unmount it for the import"))
		}

		if err := visit(child); err != nil {
			return err
		}
	}
	return nil
}

// isMountPointIn reports whether something is mounted at a file. Linux before 5.8 shows only the mounts of other file systems.
func (f *file) isMountPointIn(directory *file) bool {
	if f.stat.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return f.stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	}
	return f.id().device != directory.id().device
}

// throughParent returns a path for the system calls that accept no directory.
func (f *file) throughParent() string { return pathOf(f.parent) + "/" + f.name }

// extendedAttribute has its name and value as in getxattr(2). An ACL is such an attribute too.
type extendedAttribute struct {
	name  string
	value []byte
}

// isPortable reports whether an attribute means the same on each file system. btrfs.compression, for example, does not.
func isPortable(name string) bool {
	prefixes := []string{"user.", "trusted.", "security.", "system.posix_acl_"}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// extendedAttributes returns the portable attributes of a file.
func (f *file) extendedAttributes() (list []extendedAttribute, _ error) {
	path := f.throughParent()
	length, err := unix.Llistxattr(path, nil)
	if errors.Is(err, unix.EOPNOTSUPP) || (err == nil && length == 0) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the extended attributes: %w", err)
	}

	const maxBytes = 64 << 10 // of a value, and of all names
	buffer := make([]byte, maxBytes)
	length, err = unix.Llistxattr(path, buffer)
	if err != nil {
		return nil, fmt.Errorf("list the extended attributes: %w", err)
	}

	for name := range strings.FieldsFuncSeq(string(buffer[:length]), func(r rune) bool { return r == 0 }) {
		if !isPortable(name) {
			continue
		}
		length, err := unix.Lgetxattr(path, name, buffer)
		if errors.Is(err, unix.ENODATA) { // it has just been removed
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("read the extended attribute %q: %w", name, err)
		}
		list = append(list, extendedAttribute{name: name, value: slices.Clone(buffer[:length])})
	}
	return list, nil
}
