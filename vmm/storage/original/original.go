// Package original checks, measures and copies a share or an image of the host that is to become a disk.
//
// The original is only read, and its access times stay. Guests have written it, so no link below it is followed.
//
// Nothing keeps other programs from writing during a copy. So the caller inspects the original before and after it:
// no process may have a file open at either moment, and both must find the same [Survey.Version].
package original

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/storage/ext4"
)

// Survey is the result of Inspect.
type Survey struct {
	// IsImage is set for a regular file. Any other original is a directory.
	IsImage bool
	// Files counts the files and directories, and DataBytes the space that they need in a disk.
	Files, DataBytes int64
	// Version changes with the name, the content or the attributes of any file.
	Version string
	// InUse is a sentence about a file that a process has open, or "".
	InUse string

	imageBytes int64
}

const mib = 1 << 20

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

// MinSize returns the size of the smallest disk for the original.
func (s Survey) MinSize() int64 {
	if s.IsImage {
		return roundUp(s.imageBytes, mib)
	}

	// The journal and the tables of inodes need less than an eighth of a disk, unless that is small.
	const fixedOverhead = 32 * mib
	return roundUp(s.DataBytes+s.DataBytes/7+fixedOverhead, mib)
}

// SuggestedSize returns the size of a disk in which a directory can double, and grow by at least 1 GiB.
// An image has free space of its own.
func (s Survey) SuggestedSize() int64 {
	if s.IsImage {
		return s.MinSize()
	}
	return roundUp(max(2*s.DataBytes, s.DataBytes+1024*mib), 256*mib)
}

// Options are those of Inspect.
type Options struct {
	// IgnoredPIDs are the processes that may have files open.
	IgnoredPIDs []int
	// Progress is called for each file with the counts so far. It may be nil.
	Progress func(Survey)
}

// Inspect reads the attributes of all files at a path without symbolic links. The error says why it can't be imported.
func Inspect(ctx context.Context, path string, options Options) (Survey, error) {
	in := &inspection{options: options, open: findOpenFiles(options.IgnoredPIDs), version: sha256.New(), linked: map[fileID]bool{}}

	root, err := openRoot(path)
	if err != nil {
		return Survey{}, err
	}
	defer root.close()

	switch root.kind() {
	case unix.S_IFDIR:
	case unix.S_IFREG:
		in.IsImage = true
		in.imageBytes = int64(root.stat.Size)
		if in.imageBytes == 0 {
			return Survey{}, fmt.Errorf("the image %s is empty", path)
		}
	default:
		return Survey{}, fmt.Errorf("%s is neither a directory nor a regular file", path)
	}

	if err := in.visit(ctx, root); err != nil {
		return Survey{}, err
	}
	in.Version = hex.EncodeToString(in.version.Sum(nil))
	return in.Survey, nil
}

type inspection struct {
	Survey
	options Options
	open    *openFiles
	version hash.Hash
	linked  map[fileID]bool // the visited files that have several names
}

func (in *inspection) visit(ctx context.Context, f *file) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	// No program can set the change time. The numbers of devices and inodes are left out, because a reboot may change them.
	stat := f.stat
	fmt.Fprintf(in.version, "%q %o %d %d.%d %d.%d\n", f.path, stat.Mode, stat.Size, stat.Mtime.Sec, stat.Mtime.Nsec, stat.Ctime.Sec, stat.Ctime.Nsec)
	if in.InUse == "" {
		in.InUse = in.open.describe(f)
	}

	// A file may vanish while the VM still runs. During a copy, that changes the version.
	err := in.measure(f)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return f.wrap(err)
	}
	if in.options.Progress != nil {
		in.options.Progress(in.Survey)
	}

	if f.kind() != unix.S_IFDIR {
		return nil
	}
	return f.eachChild(func(child *file) error { return in.visit(ctx, child) })
}

// measure checks one file, and adds it to the counts.
func (in *inspection) measure(f *file) error {
	const entryOverhead = 12
	in.DataBytes += 2 * int64(len(f.name)+entryOverhead) // the blocks of an indexed directory are not full
	if f.hasOtherNames() {
		if in.linked[f.id()] {
			return nil
		}
		in.linked[f.id()] = true
	}

	content, err := contentBytes(f)
	if err != nil {
		return err
	}
	in.Files++
	in.DataBytes += max(content, ext4.BlockSize) + ext4.InodeSize // a file system has at most one inode for each block
	if in.IsImage {
		return nil
	}

	extended, err := f.extendedAttributes()
	if err != nil {
		return err
	}
	if err := checkOwnersAreReal(f, extended); err != nil || len(extended) == 0 {
		return err
	}
	in.DataBytes += ext4.BlockSize
	return checkAttributesFit(extended)
}

// checkAttributesFit returns an error unless ext4 can store the extended attributes of one file, which share a block.
func checkAttributesFit(extended []extendedAttribute) error {
	const (
		headerBytes = 36
		entryBytes  = 16
		alignment   = 4
	)

	total := int64(headerBytes)
	for _, attribute := range extended {
		total += entryBytes + roundUp(int64(len(attribute.name)), alignment) + roundUp(int64(len(attribute.value)), alignment)
	}
	if total > ext4.BlockSize {
		return fmt.Errorf("its extended attributes need %d bytes, and ext4 has room for %d; remove some of them", total, ext4.BlockSize)
	}
	return nil
}

// checkOwnersAreReal rejects the files in which 9p or virtiofsd has stored the owner that the guest sees.
func checkOwnersAreReal(f *file, extended []extendedAttribute) error {
	isMapped := f.name == ".virtfs_metadata" || f.name == ".virtfs_metadata_root"
	for _, attribute := range extended {
		isMapped = isMapped || strings.HasPrefix(attribute.name, "user.virtfs.") || strings.HasPrefix(attribute.name, "user.virtiofs.")
	}

	if isMapped {
		return errors.New("the guest sees other owners and modes than the host, as with the securityModel mapped of 9p; " +
			"add a volume to the flake, and copy the files inside the guest")
	}
	return nil
}

// contentBytes returns the space for the data of a regular file. The number of its blocks won't do, because the host may compress them.
func contentBytes(f *file) (bytes int64, _ error) {
	if f.kind() != unix.S_IFREG {
		return 0, nil
	}
	size := int64(f.stat.Size)
	if size <= int64(f.stat.Blocks)*512 || size <= ext4.BlockSize {
		return roundUp(size, ext4.BlockSize), nil
	}

	opened, err := f.open()
	if err != nil {
		return 0, err
	}
	defer opened.Close()

	for at := int64(0); at < size; {
		begin, err := opened.Seek(at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // a hole up to the end
			break
		}
		if err != nil {
			return 0, err
		}
		at, err = opened.Seek(begin, unix.SEEK_HOLE)
		if err != nil {
			return 0, err
		}
		bytes += roundUp(at-begin, ext4.BlockSize)
	}
	return bytes, nil
}
