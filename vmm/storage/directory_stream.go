package storage

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
)

// A directory is copied as a stream of VolumeData. Each entry is a header, and a file continues with
// chunks and a checksum. An end with the number of entries follows the last one. Subdirectories
// are shares of the guest, so owners, modes and extended attributes are kept.

// NixDirectory marks a directory as that of a Nix runner. It is nil for that of a process, in which the host follows no link.
type NixDirectory struct {
	// Hypervisor, unless nil, receives the files at the top. The id of that user differs between hosts.
	Hypervisor *shim.User
}

// SendDirectory writes the directory of a process or a Nix runner to a stream. verify is called before the end is written.
// The entries with the paths in except are left out.
func SendDirectory(ctx context.Context, dir string, isNix bool, w io.Writer, verify func() error, except ...string) error {
	if isNix { // the receiver would refuse these links only after the whole transfer
		if err := checkTopLinks(dir); err != nil {
			return fmt.Errorf("%s: %w", dir, err)
		}
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	send := partWriter(w)
	entries := uint64(0)
	err = fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isWrittenByHost := isNix && (name == nix.HostKeyImage || name == nix.AgentImage)
		hasNoData := entry.Type()&(fs.ModeSocket|fs.ModeNamedPipe) != 0
		if name == "." || isWrittenByHost || hasNoData {
			return nil
		}

		if slices.Contains(except, filepath.Join(dir, name)) {
			if entry.IsDir() {
				return fs.SkipDir
			}
			return nil
		}

		entries++
		if err := sendEntry(ctx, root, name, send); err != nil {
			return fmt.Errorf("%s: %w", filepath.Join(dir, name), err)
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}

	if err := verify(); err != nil {
		return err
	}
	return send(endPart(&logv1.VolumeEnd{Chunks: entries}))
}

// sendEntry sends a regular file, a directory without its entries, or a symbolic link.
func sendEntry(ctx context.Context, root *os.Root, name string, send sendFunc) error {
	info, err := root.Lstat(name)
	if err != nil {
		return err
	}
	header := entryHeader(name, info)

	if info.Mode().Type() == fs.ModeSymlink {
		header.Attributes.LinkTarget, err = root.Readlink(name)
		if err != nil {
			return err
		}
		return send(headerPart(header))
	}
	if !info.Mode().IsRegular() && !info.IsDir() {
		return errors.New("a device can't be copied")
	}

	file, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	header.Attributes.Extended, err = readExtendedAttributes(file)
	if err != nil {
		return fmt.Errorf("read the extended attributes: %w", err)
	}
	if info.IsDir() {
		return send(headerPart(header))
	}

	sum, err := sendContent(ctx, Sparse(file), header, send)
	if err != nil {
		return err
	}
	after, err := file.Stat()
	if err != nil || wasModified(info, after) {
		return errors.Join(errors.New("the file was written during the transfer"), err)
	}
	return send(sum.endMessage())
}

func entryHeader(name string, info fs.FileInfo) *logv1.VolumeHeader {
	stat := info.Sys().(*syscall.Stat_t)
	return &logv1.VolumeHeader{
		Name:  name,
		Bytes: uint64(info.Size()),
		Attributes: &logv1.FileAttributes{
			Mode:       stat.Mode,
			Uid:        stat.Uid,
			Gid:        stat.Gid,
			ModifiedNs: info.ModTime().UnixNano(),
		},
	}
}

// maxAttributeBytes is the limit of Linux for the value of an extended attribute, and for the list of their names.
const maxAttributeBytes = 64 << 10

func readExtendedAttributes(file *os.File) (list []*logv1.ExtendedAttribute, err error) {
	buf := make([]byte, maxAttributeBytes)
	length, err := unix.Flistxattr(int(file.Fd()), buf)
	if errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	names := string(buf[:length])

	for name := range strings.SplitSeq(names, "\x00") {
		belongsToHost := name == "security.selinux" || strings.HasPrefix(name, "btrfs.")
		if name == "" || belongsToHost {
			continue
		}

		length, err := unix.Fgetxattr(int(file.Fd()), name, buf)
		if err != nil {
			return nil, err
		}
		list = append(list, &logv1.ExtendedAttribute{Name: name, Value: slices.Clone(buf[:length])})
	}
	return list, nil
}

// ReceiveDirectory fills an empty directory from an untrusted stream of SendDirectory, as part of a Fill.
func ReceiveDirectory(dir string, r io.Reader, runner *NixDirectory) error {
	measure := func() *logv1.DiskShortage { return MeasureShortage(vfs.OS, dir, nil) }
	next := untilShortage(partReader(bufio.NewReader(r)), measure)
	if runner == nil {
		return receiveEntries(dir, next, nil)
	}

	if err := receiveEntries(dir, next, runner.Hypervisor); err != nil {
		return err
	}
	return checkTopLinks(dir) // last, because each entry can change where an earlier link leads
}

// untilShortage ends a stream of unknown size before it takes the last space from the running guests.
func untilShortage(next nextFunc, measure func() *logv1.DiskShortage) nextFunc {
	return func() (*logv1.VolumeData, error) {
		if shortage := measure(); shortage != nil {
			return nil, fmt.Errorf("%w: the last %d MiB are kept for running VMs: free some space, or choose another host",
				ErrDiskFull, shortage.FreeMib)
		}
		return next()
	}
}

// receiveEntries creates the entries of a stream in dir. hypervisor is as in NixDirectory.
func receiveEntries(dir string, next nextFunc, hypervisor *shim.User) error {
	entries := uint64(0)
	return createEntries(dir, func() (*logv1.VolumeHeader, func(*os.File) error, error) {
		part, err := next()
		if err != nil {
			return nil, nil, err
		}
		if end := part.GetEnd(); end != nil && end.Chunks == entries {
			return nil, nil, nil
		}

		entries++
		header := part.GetHeader()
		if header.GetAttributes() == nil {
			return nil, nil, fmt.Errorf("%w: the header of entry %d is missing", ErrTransfer, entries)
		}

		isTopFile := header.Attributes.Mode&unix.S_IFMT == unix.S_IFREG && filepath.Dir(header.Name) == "."
		if isTopFile && hypervisor != nil {
			header.Attributes.Uid = hypervisor.UID
			header.Attributes.Gid = hypervisor.GID
		}
		fill := func(file *os.File) error {
			return receiveChunks(vfs.OSFile{File: file}, header.Bytes, header.Bytes, next)
		}
		return header, fill, nil
	})
}

// createEntries creates the untrusted entries that next returns in dir, until the header is nil. fill is called for a
// regular file.
func createEntries(dir string, next func() (_ *logv1.VolumeHeader, fill func(*os.File) error, _ error)) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	var directories []*logv1.VolumeHeader
	for {
		header, fill, err := next()
		if err != nil {
			return err
		}
		if header == nil {
			break
		}

		if header.Attributes.Mode&unix.S_IFMT == unix.S_IFDIR {
			directories = append(directories, header)
		}
		if err := createEntry(root, header, fill); err != nil {
			return fmt.Errorf("%.200s: %w", header.Name, err)
		}
	}

	// Directories get their attributes last, because new entries would change their times and inherit their ACLs.
	for _, header := range slices.Backward(directories) {
		if err := setAttributes(root, header); err != nil {
			return fmt.Errorf("%.200s: %w", header.Name, err)
		}
	}
	return nil
}

// createEntry creates the entry of a header. The caller sets the attributes of a directory.
func createEntry(root *os.Root, header *logv1.VolumeHeader, fill func(*os.File) error) error {
	attributes := header.Attributes
	switch attributes.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return root.Mkdir(header.Name, 0o700)

	case unix.S_IFLNK:
		if err := root.Symlink(attributes.LinkTarget, header.Name); err != nil {
			return err
		}
		if !maySetOwners() {
			return nil
		}
		return root.Lchown(header.Name, int(attributes.Uid), int(attributes.Gid))

	case unix.S_IFREG:
		if isHardLink := attributes.LinkTarget != ""; isHardLink {
			return root.Link(attributes.LinkTarget, header.Name)
		}
		file, err := root.OpenFile(header.Name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		if err := errors.Join(fill(file), file.Close()); err != nil {
			return err
		}
		return setAttributes(root, header)
	}
	return errors.New("unknown type of file")
}

func maySetOwners() bool { return os.Geteuid() == 0 }

// setAttributes completes a file or a directory. It tries each step, and returns all errors.
func setAttributes(root *os.Root, header *logv1.VolumeHeader) error {
	file, err := root.Open(header.Name)
	if err != nil {
		return err
	}
	fd := int(file.Fd())
	attributes := header.Attributes

	// The owner comes first, because its change clears the set-user-ID bit and the capabilities of a file.
	var errs []error
	if maySetOwners() {
		errs = append(errs, file.Chown(int(attributes.Uid), int(attributes.Gid)))
	}
	for _, extended := range attributes.Extended {
		err := unix.Fsetxattr(fd, extended.Name, extended.Value, 0)
		errs = append(errs, os.NewSyscallError("setxattr", err))
	}
	err = unix.Fchmod(fd, attributes.Mode&0o7777)
	errs = append(errs, os.NewSyscallError("fchmod", err))

	modified := time.Unix(0, attributes.ModifiedNs)
	errs = append(errs, root.Chtimes(header.Name, time.Time{}, modified), file.Close())
	return errors.Join(errs...)
}
