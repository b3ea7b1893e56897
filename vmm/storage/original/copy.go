package original

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/ext4"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// ErrTooSmall means that the data don't fit into the disk.
var ErrTooSmall = errors.New("the disk is too small for the data")

// Copy fills an empty file with a disk of size bytes. A directory becomes an ext4 file system, and an image is copied as
// it is. Both stay sparse. progress is called often, with the bytes so far. The caller syncs the file.
func Copy(ctx context.Context, original string, survey Survey, to *os.File, size int64, progress func(bytes int64)) error {
	root, err := openRoot(original)
	if err != nil {
		return err
	}
	defer root.close()

	c := &copier{progress: progress, linked: map[fileID]string{}}
	switch {
	case survey.IsImage && root.kind() == unix.S_IFREG:
		if int64(root.stat.Size) > size {
			return ErrTooSmall
		}
		return c.copyContent(ctx, root, to, size)
	case survey.IsImage || root.kind() != unix.S_IFDIR:
		return fmt.Errorf("another kind of file has replaced %s", original)
	}

	return ext4.Fill(ctx, to, size, survey.Files, func(disk *os.File) error {
		c.root = disk
		err := c.fillDirectory(ctx, root, entry{directory: disk, name: "."})
		if errors.Is(err, unix.ENOSPC) {
			return ErrTooSmall
		}
		return err
	})
}

type copier struct {
	root     *os.File          // of the new disk
	linked   map[fileID]string // entry.path of the copied files that have several names
	bytes    int64
	progress func(int64)
}

// copyContent copies a regular file to an empty one, which gets a size.
func (c *copier) copyContent(ctx context.Context, from *file, to *os.File, size int64) error {
	err := c.readContent(ctx, from, func(at int64, data []byte) error {
		_, err := to.WriteAt(data, at)
		return err
	})
	if err != nil {
		return err
	}
	return to.Truncate(size)
}

// readContent calls write for each run of blocks of a regular file that are not all zeros.
func (c *copier) readContent(ctx context.Context, f *file, write func(at int64, data []byte) error) error {
	opened, err := f.open()
	if err != nil {
		return err
	}
	defer opened.Close()

	size := int64(f.stat.Size)
	return hostfs.EachBlock(ctx, vfs.OSFile{File: opened}, size, func(at int64, data []byte) error {
		data = data[:min(int64(len(data)), max(size-at, 0))] // the file may have grown
		endOfRun := func(from int, isZero bool) int {
			for from < len(data) && hostfs.IsZero(data[from:min(from+ext4.BlockSize, len(data))]) == isZero {
				from += ext4.BlockSize
			}
			return min(from, len(data))
		}

		for begin := endOfRun(0, true); begin < len(data); {
			end := endOfRun(begin, false)
			if err := write(at+int64(begin), data[begin:end]); err != nil {
				return err
			}
			c.bytes += int64(end - begin)
			begin = endOfRun(end, true)
		}
		c.progress(c.bytes)
		return nil
	})
}

// entry is a name in a directory of the new disk.
type entry struct {
	directory *os.File
	name      string
	// path is relative to the root of the disk.
	path string
}

func (e entry) throughParent() string { return pathOf(e.directory) + "/" + e.name }

// fillDirectory copies the entries and the attributes of a directory to an existing one. The attributes come last, because the
// entries would inherit some of them, and change the times.
func (c *copier) fillDirectory(ctx context.Context, from *file, to entry) error {
	directory, err := os.OpenFile(to.throughParent(), unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return from.wrap(err)
	}
	defer directory.Close()

	err = from.eachChild(func(child *file) error {
		return c.copyEntry(ctx, child, entry{directory: directory, name: child.name, path: path.Join(to.path, child.name)})
	})
	if err != nil {
		return err
	}
	if err := copyAttributes(from, to); err != nil {
		return from.wrap(err)
	}
	return nil
}

// lostFound is the one directory that a new file system has.
const lostFound = "lost+found"

func (c *copier) copyEntry(ctx context.Context, from *file, to entry) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	isDirectory := from.kind() == unix.S_IFDIR
	if to.path == lostFound && !isDirectory {
		return from.wrap(errors.New("ext4 needs this name for a directory; rename the file"))
	}
	if !isDirectory {
		if err := c.copyFile(ctx, from, to); err != nil {
			return from.wrap(err)
		}
		return nil
	}

	if to.path != lostFound {
		if err := unix.Mkdir(to.throughParent(), 0o700); err != nil {
			return from.wrap(err)
		}
	}
	return c.fillDirectory(ctx, from, to)
}

// copyFile copies anything but a directory, or links the copy of another name of the same file.
func (c *copier) copyFile(ctx context.Context, from *file, to entry) error {
	if first, isCopied := c.linked[from.id()]; isCopied {
		return unix.Linkat(int(c.root.Fd()), first, int(to.directory.Fd()), to.name, 0)
	}
	if from.hasOtherNames() {
		c.linked[from.id()] = to.path
	}

	if err := c.createFile(ctx, from, to); err != nil {
		return err
	}
	return copyAttributes(from, to)
}

func (c *copier) createFile(ctx context.Context, from *file, to entry) error {
	switch from.kind() {
	case unix.S_IFREG:
		created, err := os.OpenFile(to.throughParent(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		return errors.Join(c.copyContent(ctx, from, created, int64(from.stat.Size)), created.Close())
	case unix.S_IFLNK:
		target, err := os.Readlink(from.throughParent())
		if err != nil {
			return err
		}
		return unix.Symlink(target, to.throughParent())
	}
	return unix.Mknod(to.throughParent(), from.kind(), int(unix.Mkdev(from.stat.Rdev_major, from.stat.Rdev_minor)))
}

// copyAttributes gives a copy all that a file has besides its content. The owner comes first, because a new one
// clears the capabilities and the set-user-ID bit.
func copyAttributes(from *file, to entry) error {
	name := to.throughParent()
	if err := unix.Lchown(name, int(from.stat.Uid), int(from.stat.Gid)); err != nil {
		return fmt.Errorf("copy the owner: %w", err)
	}

	extended, err := from.extendedAttributes()
	if err != nil {
		return err
	}
	for _, attribute := range extended {
		if err := unix.Lsetxattr(name, attribute.name, attribute.value, 0); err != nil {
			return fmt.Errorf("copy the extended attribute %q: %w", attribute.name, err)
		}
	}

	// A symbolic link has no mode, and chmod would follow it out of the disk.
	if from.kind() != unix.S_IFLNK {
		if err := unix.Chmod(name, uint32(from.stat.Mode)&^unix.S_IFMT); err != nil {
			return fmt.Errorf("copy the mode: %w", err)
		}
	}

	timeOf := func(t unix.StatxTimestamp) unix.Timespec { return unix.Timespec{Sec: t.Sec, Nsec: int64(t.Nsec)} }
	times := []unix.Timespec{timeOf(from.stat.Atime), timeOf(from.stat.Mtime)}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, name, times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return fmt.Errorf("copy the times: %w", err)
	}
	return nil
}
