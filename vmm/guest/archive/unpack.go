package archive

import (
	"archive/tar"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Options change how an archive is unpacked.
type Options struct {
	// Top is the name that the top entry must have; empty: any. Without it, the sender of an archive
	// chooses which files in the destination it replaces.
	Top string
	// Directory requires that the destination is an existing directory.
	Directory bool
	// KeepOwners keeps the user and group ids of the archive.
	KeepOwners bool
	// Privileged keeps what gives rights: set-ID bits, devices, and extended attributes other than user.*,
	// such as capabilities. Unpack then also follows a destination that is a symbolic link.
	// Never use it for the archive of a guest.
	Privileged bool
	// LeftOut, if set, is called for each device or attribute that is not copied.
	LeftOut func(what, name string)
}

var errNoSpecialFiles = errors.New("FIFOs and devices are created only on Linux")

// maxDirectoryBytes limits the memory for the directories of an archive: about a million.
const maxDirectoryBytes = 512 << 20

// Unpack unpacks an archive in dest, if that is a directory. Otherwise, the top entry becomes dest.
//
// The archive is not trusted. No entry is written outside of the top entry, whatever links the archive
// or the destination contain. Each file appears completely or not at all. Existing directories keep
// their modes and owners.
func Unpack(r io.Reader, dest string, o Options) error {
	tr := tar.NewReader(r)
	first, err := tr.Next()
	if err == io.EOF {
		return errors.New("the archive is empty")
	} else if err != nil {
		return err
	}

	u := &unpacker{Options: o, archive: tr}
	info, err := os.Stat(dest)
	intoDir := err == nil && info.IsDir()
	needsDir := o.Directory || (strings.HasSuffix(dest, "/") && first.Typeflag != tar.TypeDir)
	switch {
	case intoDir && cmp.Or(u.Top, ".") == ".":
		u.Top = "."
		return u.unpackInto(dest, first)
	case intoDir:
		return u.unpackAs(filepath.Join(dest, u.Top), first)
	case needsDir:
		return fmt.Errorf("%s is not a directory", dest)
	case u.Top == "":
		u.Top, _, _ = strings.Cut(filepath.Clean(first.Name), "/")
	}
	return u.unpackAs(filepath.Clean(dest), first)
}

type unpacker struct {
	Options
	archive *tar.Reader
	// created are the new directories. They get their modes last, because a mode may forbid writing.
	created      []directory
	createdBytes int
}

type directory struct {
	name     string
	mode     fs.FileMode
	modified time.Time
	identity fs.FileInfo
}

// unpackAs unpacks the archive so that its top entry is at path.
func (u *unpacker) unpackAs(path string, first *tar.Header) error {
	if name := filepath.Clean(first.Name); name != u.Top {
		return fmt.Errorf("the archive begins with %.200q instead of %q", name, u.Top)
	}
	if target, err := filepath.EvalSymlinks(path); err == nil && u.Privileged && first.Typeflag != tar.TypeSymlink {
		path = target
	}
	parent, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()

	if first.Typeflag == tar.TypeLink {
		return errors.New("the archive begins with a hard link")
	}
	if info, err := os.Lstat(path); err == nil && first.Typeflag == tar.TypeDir && !info.IsDir() {
		return fmt.Errorf("%s exists and is not a directory", path) // also a link, which an earlier copy may have left
	}
	if err := checkDestination(path, first); err != nil {
		return err
	}
	if err := u.writeEntry(parent, filepath.Base(path), first); err != nil {
		return err
	}

	next, err := u.archive.Next()
	switch {
	case err == io.EOF: // the first entry was the only one
	case err != nil:
		return err
	case first.Typeflag != tar.TypeDir:
		return fmt.Errorf("the archive has more entries than the file %q", u.Top)
	default:
		below := &unpacker{Options: u.Options, archive: u.archive}
		if err := below.unpackInto(path, next); err != nil {
			return err
		}
	}
	return u.finishDirectories(parent)
}

// unpackInto unpacks h and the remaining entries, with dir in place of the top entry.
func (u *unpacker) unpackInto(dir string, h *tar.Header) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for ; err == nil; h, err = u.archive.Next() {
		name, err := u.nameBelowTop(h.Name)
		if err != nil {
			return err
		}
		if info, err := root.Lstat(name); err == nil && isSpecial(info) && info.Mode().Type() != h.FileInfo().Mode().Type() {
			return specialFileError(filepath.Join(dir, name))
		}
		if err := u.writeEntry(root, name, h); err != nil {
			return err
		}
	}
	if err != io.EOF {
		return err
	}
	return u.finishDirectories(root)
}

func (u *unpacker) nameBelowTop(name string) (string, error) {
	top := "."
	below := filepath.Clean(name)
	if u.Top != "." {
		top, below, _ = strings.Cut(below, "/")
	}
	if top != u.Top || !filepath.IsLocal(below) || len(below) > 4096 {
		return "", fmt.Errorf("the archive has the entry %.200q, which is outside of %q", name, u.Top)
	}
	return below, nil
}

func (u *unpacker) writeEntry(root *os.Root, name string, h *tar.Header) error {
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	temp := filepath.Join(filepath.Dir(name), ".blixard-"+rand.Text())
	var err error
	switch h.Typeflag {
	case tar.TypeDir:
		return u.createDirectory(root, name, h)
	case tar.TypeReg, tar.TypeGNUSparse:
		err = u.writeFile(root, temp, h)
	case tar.TypeSymlink:
		if err = root.Symlink(h.Linkname, temp); err == nil {
			err = cmp.Or(u.setOwner(root, temp, h), setTime(root, temp, h.ModTime))
		}
	case tar.TypeLink:
		var target string
		if target, err = u.nameBelowTop(h.Linkname); err == nil {
			err = root.Link(target, temp)
		}
	case tar.TypeChar, tar.TypeBlock, tar.TypeFifo:
		if h.Typeflag != tar.TypeFifo && !u.Privileged {
			u.leaveOut("the device", h)
			return nil
		}
		err = u.createNode(root, temp, h)
		if errors.Is(err, errNoSpecialFiles) {
			u.leaveOut("the special file", h)
			return nil
		}
	default:
		return nil
	}

	defer func() { _ = root.Remove(temp) }() // normally gone after the rename
	if err == nil {
		err = root.Rename(temp, name)
	}
	if err != nil {
		return fmt.Errorf("write %.200q: %w", name, err)
	}
	return nil
}

func (u *unpacker) writeFile(root *os.Root, name string, h *tar.Header) error {
	f, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	// A change of the owner removes set-ID bits and capabilities.
	return cmp.Or(
		copySparse(f, u.archive),
		u.setOwner(root, name, h),
		u.setAttributes(f, h),
		f.Chmod(u.modeOf(h)),
		f.Close(),
		setTime(root, name, h.ModTime),
	)
}

func (u *unpacker) createDirectory(root *os.Root, name string, h *tar.Header) error {
	if info, err := root.Stat(name); err == nil && info.IsDir() {
		return nil
	}

	const bytesPerDirectory = 400 // an estimate, without the name
	u.createdBytes += bytesPerDirectory + len(h.Name)
	if u.createdBytes > maxDirectoryBytes {
		return errors.New("the archive has too many directories")
	}

	if err := root.Mkdir(name, 0o700); err != nil {
		return err
	}
	name = strings.Clone(name) // releases the header
	identity, err := root.Stat(name)
	if err != nil {
		return err
	}
	u.created = append(u.created, directory{name, u.modeOf(h), h.ModTime, identity})

	if len(h.PAXRecords) > 0 {
		f, err := root.Open(name)
		if err != nil {
			return err
		}
		if err := cmp.Or(u.setAttributes(f, h), f.Close()); err != nil {
			return err
		}
	}
	return u.setOwner(root, name, h)
}

func (u *unpacker) finishDirectories(root *os.Root) error {
	for _, d := range slices.Backward(u.created) {
		if now, err := root.Stat(d.name); err != nil || !os.SameFile(now, d.identity) {
			return fmt.Errorf("the archive has redirected the directory %.200q with a link", d.name)
		}
		f, err := root.Open(d.name) // Root.Chmod needs /proc/self, which the agent lacks beside a container image
		if err != nil {
			return err
		}
		if err := cmp.Or(root.Chtimes(d.name, time.Time{}, d.modified), f.Chmod(d.mode), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

func (u *unpacker) setOwner(root *os.Root, name string, h *tar.Header) error {
	if !u.KeepOwners {
		return nil
	}
	return root.Lchown(name, h.Uid, h.Gid)
}

func (u *unpacker) modeOf(h *tar.Header) fs.FileMode {
	kept := fs.ModePerm | fs.ModeSticky
	if u.Privileged {
		kept |= fs.ModeSetuid | fs.ModeSetgid
	}
	return h.FileInfo().Mode() & kept
}
