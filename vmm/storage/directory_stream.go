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
	"google.golang.org/protobuf/encoding/protodelim"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
)

// A directory is copied as a stream of VolumeData. Each entry is a header, and a file continues with
// chunks and a checksum. An end with the number of entries follows the last one. Subdirectories
// are shares of the guest, so owners, modes and extended attributes are kept.

// partWriter returns a function that writes the next message of a stream.
func partWriter(w io.Writer) func(*logv1.VolumeData) error {
	return func(part *logv1.VolumeData) error {
		_, err := protodelim.MarshalTo(w, part)
		return err
	}
}

// partReader returns a function that reads the next message of a stream. Each stream has its own end, so EOF is an error.
func partReader(r *bufio.Reader) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		part := &logv1.VolumeData{}
		err := protodelim.UnmarshalFrom(r, part)
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return part, err
	}
}

// NixDirectory marks a directory as that of a Nix runner. It is nil for that of a process, in which the host follows no link.
type NixDirectory struct {
	// Hypervisor, unless nil, receives the files at the top. The id of that user differs between hosts.
	Hypervisor *shim.User
}

// SendDirectory writes the directory of a process or a Nix runner to a stream. verify is called before the end is written.
func SendDirectory(ctx context.Context, dir string, isNix bool, w io.Writer, verify func() error) error {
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
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		isWrittenByHost := isNix && (name == nix.HostKeyImage || name == nix.AgentImage)
		hasNoData := e.Type()&(fs.ModeSocket|fs.ModeNamedPipe) != 0
		if isWrittenByHost || hasNoData {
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
	return send(&logv1.VolumeData{Part: &logv1.VolumeData_End{End: &logv1.VolumeEnd{Chunks: entries}}})
}

func sendEntry(ctx context.Context, root *os.Root, name string, send func(*logv1.VolumeData) error) error {
	info, err := root.Lstat(name)
	if err != nil {
		return err
	}
	st := info.Sys().(*syscall.Stat_t)
	a := &logv1.FileAttributes{Mode: st.Mode, Uid: st.Uid, Gid: st.Gid, ModifiedNs: info.ModTime().UnixNano()}
	header := &logv1.VolumeHeader{Name: name, Bytes: uint64(info.Size()), Attributes: a}
	headerOnly := &logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: header}}
	switch info.Mode().Type() {
	case fs.ModeSymlink:
		a.LinkTarget, err = root.Readlink(name)
		if err != nil {
			return err
		}
		return send(headerOnly)
	case 0, fs.ModeDir:
	default:
		return errors.New("a device can't be copied")
	}
	f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	a.Extended, err = readExtendedAttributes(f)
	if err != nil {
		return err
	}
	if info.IsDir() {
		return send(headerOnly)
	}
	sum, err := sendFile(ctx, f, header, send)
	if err != nil {
		return err
	}
	if now, err := f.Stat(); err != nil || now.Size() != info.Size() || !now.ModTime().Equal(info.ModTime()) {
		return errors.Join(errors.New("the file was written during the transfer"), err)
	}
	return send(sum.endMessage())
}

func readExtendedAttributes(f *os.File) (list []*logv1.ExtendedAttribute, err error) {
	buf := make([]byte, 64<<10) // the limit of Linux
	n, err := unix.Flistxattr(int(f.Fd()), buf)
	if errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for name := range strings.SplitSeq(string(buf[:n]), "\x00") {
		if name == "" || name == "security.selinux" || strings.HasPrefix(name, "btrfs.") { // these belong to the host
			continue
		}
		n, err := unix.Fgetxattr(int(f.Fd()), name, buf)
		if err != nil {
			return nil, err
		}
		list = append(list, &logv1.ExtendedAttribute{Name: name, Value: slices.Clone(buf[:n])})
	}
	return list, nil
}

// ReceiveDirectory fills an empty directory from an untrusted stream of SendDirectory, as part of a Fill.
func ReceiveDirectory(dir string, r io.Reader, runner *NixDirectory) error {
	measure := func() *logv1.DiskShortage { return MeasureShortage(dir, nil) }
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
func untilShortage(next func() (*logv1.VolumeData, error), measure func() *logv1.DiskShortage) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		if shortage := measure(); shortage != nil {
			return nil, fmt.Errorf("%w: the last %d MiB are kept for running VMs: free some space, or choose another host", ErrDiskFull, shortage.FreeMib)
		}
		return next()
	}
}

func receiveEntries(dir string, next func() (*logv1.VolumeData, error), hypervisor *shim.User) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	var directories []*logv1.VolumeHeader
	for entries := uint64(0); ; entries++ {
		part, err := next()
		if err != nil {
			return err
		}
		if end := part.GetEnd(); end != nil && end.Chunks == entries {
			break
		}

		h := part.GetHeader()
		if h.GetAttributes() == nil {
			return fmt.Errorf("%w: the header of entry %d is missing", ErrTransfer, entries+1)
		}
		switch kind := h.Attributes.Mode & unix.S_IFMT; {
		case kind == unix.S_IFDIR:
			directories = append(directories, h)
		case kind == unix.S_IFREG && filepath.Dir(h.Name) == "." && hypervisor != nil:
			h.Attributes.Uid = hypervisor.UID
			h.Attributes.Gid = hypervisor.GID
		}
		if err := createEntry(root, h, next); err != nil {
			return fmt.Errorf("%.200s: %w", h.Name, err)
		}
	}

	for _, h := range slices.Backward(directories) { // last, because new entries change times and inherit ACLs
		if err := setAttributes(root, h); err != nil {
			return fmt.Errorf("%.200s: %w", h.Name, err)
		}
	}
	return nil
}

func createEntry(root *os.Root, h *logv1.VolumeHeader, next func() (*logv1.VolumeData, error)) error {
	switch a := h.Attributes; a.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return root.Mkdir(h.Name, 0o700)
	case unix.S_IFLNK:
		if err := root.Symlink(a.LinkTarget, h.Name); err != nil || os.Geteuid() != 0 {
			return err
		}
		return root.Lchown(h.Name, int(a.Uid), int(a.Gid))
	case unix.S_IFREG:
		f, err := root.OpenFile(h.Name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		if err := errors.Join(receiveChunks(f, h.Bytes, h.Bytes, next), f.Close()); err != nil {
			return err
		}
		return setAttributes(root, h)
	}
	return errors.New("unknown type of file")
}

// setAttributes completes a file or a directory.
func setAttributes(root *os.Root, h *logv1.VolumeHeader) error {
	f, err := root.Open(h.Name)
	if err != nil {
		return err
	}
	a := h.Attributes
	if os.Geteuid() == 0 {
		err = f.Chown(int(a.Uid), int(a.Gid))
	}
	for _, x := range a.Extended {
		err = errors.Join(err, os.NewSyscallError("setxattr", unix.Fsetxattr(int(f.Fd()), x.Name, x.Value, 0)))
	}
	return errors.Join(err, unix.Fchmod(int(f.Fd()), a.Mode&0o7777), root.Chtimes(h.Name, time.Time{}, time.Unix(0, a.ModifiedNs)), f.Close())
}
