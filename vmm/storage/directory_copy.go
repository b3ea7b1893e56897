package storage

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// Archiver describes the archive of a directory volume, which keeps what SendDirectory keeps.
type Archiver struct {
	// Omit has names at the top of the directory that are not part of the volume.
	Omit []string
	// Hypervisor is the user of Nix runners, or nil.
	Hypervisor *shim.User
	// HardLinks keeps the names of one file as links. Release 0.1.0 can't unpack those.
	HardLinks bool
}

// ErrTorn is an ErrWritten after which the copy has each file, but not that of one moment.
var ErrTorn = fmt.Errorf("%w", ErrWritten)

// ErrTooLarge means that a directory exceeds the limits of its DirectoryCopy.
var ErrTooLarge = errors.New("the directory is too large")

// DirectoryCopy is a temporary copy of a directory. Most of it is made while the directory is in use, so that its writer
// must be paused only for the files that have changed: call Prepare, Finish, and then Archive.
type DirectoryCopy struct {
	Archiver
	Dir string
	// Scratch is an empty file. It gets the data of all regular files.
	Scratch *os.File
	// Top is the first entry of the archive, which has all others below it: "." or a file in Dir. Empty: no such entry.
	Top string
	// MaxBytes and MaxEntries limit the used space and the number of the files, unless they are 0.
	MaxBytes   int64
	MaxEntries int

	scratchEnd int64
	copied     map[string]*copiedEntry // by name
	entries    []*copiedEntry          // in the order of the archive, after Finish
}

// copiedEntry is a file of any type, with its path in the volume.
type copiedEntry struct {
	name string
	info fs.FileInfo // from before the copy
	// linkTo is the first name of the same file, or "".
	linkTo string

	header    *tar.Header
	scratchAt int64
}

// ChangeTime returns when a file has last changed. No program can set that time.
func ChangeTime(info fs.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}

func (e *copiedEntry) isSameAs(other *copiedEntry) bool {
	hasSameNames := e.name == other.name && e.linkTo == other.linkTo
	return hasSameNames && IsUntouched(e.info, other.info) && ChangeTime(e.info).Equal(ChangeTime(other.info))
}

// settleTime is the age from which the times of a file show each further change. They have a limited resolution, and
// a write sets them before it changes the data.
var settleTime = 10 * time.Second

// Prepare copies the entries that are not being written. It ignores errors, because Finish copies all that is missing.
func (c *DirectoryCopy) Prepare(ctx context.Context) {
	c.copied = map[string]*copiedEntry{}
	if isInMemory(c.Dir) {
		return
	}
	root, err := os.OpenRoot(c.Dir)
	if err != nil {
		return
	}
	defer root.Close()

	settled := time.Now().Add(-settleTime)
	entries, _ := c.list(ctx, root)
	for _, entry := range entries {
		if ctx.Err() == nil && ChangeTime(entry.info).Before(settled) && writeBack(root, entry) == nil {
			_, _ = c.copyEntry(ctx, root, entry)
		}
	}
}

// isInMemory reports whether a directory is on tmpfs, where writeBack has no effect.
func isInMemory(dir string) bool {
	var stat unix.Statfs_t
	return unix.Statfs(dir, &stat) == nil && stat.Type == unix.TMPFS_MAGIC
}

// writeBack writes the cached data of a file. A write through a mapping sets the times only if its page was clean.
func writeBack(root *os.Root, entry *copiedEntry) error {
	if !entry.info.Mode().IsRegular() {
		return nil
	}
	file, err := root.OpenFile(entry.name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.Sync()
}

// Finish makes the copy equal to the directory. The number is as for AppendFile. After ErrWritten, the directory has
// changed meanwhile, and the call may be repeated.
func (c *DirectoryCopy) Finish(ctx context.Context) (copied int64, _ error) {
	root, err := os.OpenRoot(c.Dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()

	c.entries, err = c.list(ctx, root)
	if err != nil {
		return 0, err
	}
	copied, copyErr := c.copyChanged(ctx, root)

	// A change may also be the cause of copyErr.
	after, err := c.list(ctx, root)
	if err != nil {
		return copied, err
	}
	if slices.EqualFunc(c.entries, after, (*copiedEntry).isSameAs) {
		return copied, copyErr
	}
	if copyErr == nil {
		return copied, ErrTorn
	}
	return copied, ErrWritten
}

// Measure returns the space that the files use. With an error, that is the part up to then.
func (c *DirectoryCopy) Measure(ctx context.Context) (bytes int64, _ error) {
	root, err := os.OpenRoot(c.Dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()

	l := c.newListing(root)
	err = l.addAll(ctx)
	return l.bytes, err
}

func (c *DirectoryCopy) copyChanged(ctx context.Context, root *os.Root) (total int64, _ error) {
	for i, entry := range c.entries {
		if earlier := c.copied[entry.name]; earlier != nil {
			if earlier.isSameAs(entry) {
				c.entries[i] = earlier
				continue
			}
			c.discard(earlier)
		}

		copied, err := c.copyEntry(ctx, root, entry)
		total += copied
		if err != nil {
			return total, fmt.Errorf("%.200q: %w", entry.name, err)
		}
	}
	return total, nil
}

// discard frees the space of an outdated entry, if the file system can.
func (c *DirectoryCopy) discard(entry *copiedEntry) {
	delete(c.copied, entry.name)
	withDescriptor(c.Scratch, func(fd int) {
		_ = unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, entry.scratchAt, entry.header.Size)
	})
}

func (c *DirectoryCopy) copyEntry(ctx context.Context, root *os.Root, entry *copiedEntry) (copied int64, err error) {
	entry.header = c.newHeader(entry)
	switch entry.header.Typeflag {
	case tar.TypeSymlink:
		entry.header.Linkname, err = root.Readlink(entry.name)
	case tar.TypeReg, tar.TypeDir:
		copied, err = c.copyOpened(ctx, root, entry)
	}

	if err == nil {
		c.copied[entry.name] = entry
	}
	return copied, err
}

// copyOpened copies the extended attributes and the data of an entry.
func (c *DirectoryCopy) copyOpened(ctx context.Context, root *os.Root, entry *copiedEntry) (int64, error) {
	file, err := root.OpenFile(entry.name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return 0, err
	}
	defer file.Close()

	// A guest that is not paused may have renamed a parent, or put a device there.
	if opened, err := file.Stat(); err != nil || !os.SameFile(opened, entry.info) {
		return 0, errors.Join(ErrWritten, err)
	}

	extended, err := readExtendedAttributes(file)
	if err != nil {
		return 0, fmt.Errorf("read the extended attributes: %w", err)
	}
	for _, attribute := range extended {
		entry.header.PAXRecords[attributePrefix+attribute.Name] = string(attribute.Value)
	}
	if entry.header.Size == 0 {
		return 0, nil
	}

	// An earlier file may have grown during its copy, or its copy may have failed.
	if err := c.Scratch.Truncate(c.scratchEnd); err != nil {
		return 0, err
	}
	const reflinkAlignment = 128 << 10 // the largest usual block of a file system
	entry.scratchAt = c.scratchEnd
	c.scratchEnd += entry.header.Size + gapTo(reflinkAlignment, entry.header.Size)
	copied, err := AppendFile(ctx, c.Scratch, entry.scratchAt, file)
	if err != nil {
		return copied, err
	}
	return copied, c.Scratch.Truncate(entry.scratchAt + entry.header.Size) // the file may have shrunk
}
