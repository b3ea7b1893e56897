package storage

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// listing collects the entries of a DirectoryCopy, sorted and with parents first. Unlike fs.WalkDir, it accepts names
// that are not UTF-8.
type listing struct {
	of      *DirectoryCopy
	root    *os.Root
	entries []*copiedEntry
	bytes   int64
	// firstNames has the regular files with several names, by device and inode.
	firstNames map[[2]uint64]string
}

func (c *DirectoryCopy) newListing(root *os.Root) *listing {
	return &listing{of: c, root: root, firstNames: map[[2]uint64]string{}}
}

func (c *DirectoryCopy) list(ctx context.Context, root *os.Root) ([]*copiedEntry, error) {
	l := c.newListing(root)
	if err := l.addAll(ctx); err != nil {
		return nil, err
	}
	return l.entries, nil
}

func (l *listing) addAll(ctx context.Context) error {
	if l.of.Top == "" {
		return l.addChildren(ctx, ".")
	}
	return l.add(ctx, l.of.Top)
}

func (l *listing) addChildren(ctx context.Context, dir string) error {
	opened, err := l.root.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	names, err := opened.Readdirnames(0)
	if err := errors.Join(err, opened.Close(), ctx.Err()); err != nil {
		return err
	}
	slices.Sort(names)

	for _, base := range names {
		if err := l.add(ctx, filepath.Join(dir, base)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// add adds a file with all that is below it.
func (l *listing) add(ctx context.Context, name string) error {
	info, err := l.root.Lstat(name)
	if err != nil {
		return err
	}
	hasNoData := info.Mode()&(fs.ModeSocket|fs.ModeNamedPipe) != 0
	if hasNoData || slices.Contains(l.of.Omit, name) {
		return nil
	}

	entry := &copiedEntry{name: name, info: info}
	stat := info.Sys().(*syscall.Stat_t)
	if l.of.HardLinks && info.Mode().IsRegular() && stat.Nlink > 1 {
		id := [2]uint64{stat.Dev, stat.Ino}
		entry.linkTo = l.firstNames[id]
		if entry.linkTo == "" {
			l.firstNames[id] = name
		}
	}
	l.entries = append(l.entries, entry)
	if entry.linkTo == "" {
		l.bytes += stat.Blocks * statBlockBytes
	}

	hasTooMany := l.of.MaxEntries > 0 && len(l.entries) > l.of.MaxEntries
	if hasTooMany || (l.of.MaxBytes > 0 && l.bytes > l.of.MaxBytes) {
		return ErrTooLarge
	}
	if info.IsDir() {
		return l.addChildren(ctx, name)
	}
	return nil
}
