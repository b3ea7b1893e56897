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
	// KeepOwners keeps the user and group ids of the archive, its ACLs, and the set-group-ID bits of directories.
	KeepOwners bool
	// OwnersIfPermitted lets KeepOwners skip a user or a group that the caller may not give to a file.
	OwnersIfPermitted bool
	// Privileged keeps what gives rights: set-ID bits, devices, and extended attributes other than user.*,
	// such as capabilities. Unpack then also follows a destination that is a symbolic link.
	// Never use it for the archive of a guest.
	Privileged bool
	// UpdateDirectories also gives existing directories the owners, modes, times and attributes of their entries.
	UpdateDirectories bool
	// LeftOut, if set, is called for each device, set-ID bit of a file, attribute, or entry of an unknown type that is not copied.
	LeftOut func(what, name string)
}

var (
	errNoSpecialFiles = errors.New("FIFOs and devices are created only on Linux")
	errUnknownType    = errors.New("the entry has an unknown type")
)

// maxDirectoryBytes limits the memory for the directories of an archive: about a million.
const maxDirectoryBytes = 512 << 20

// maxPath limits the name of an entry, in bytes.
const maxPath = 4096

// maxFileBytes is the largest file of ext4. The holes of a sparse entry are read as zeros, so one header could take years.
const maxFileBytes = 16 << 40

// nextEntry returns the next header of an archive, unless that exceeds a limit.
func nextEntry(archive *tar.Reader) (*tar.Header, error) {
	header, err := archive.Next()
	switch {
	case err != nil:
		return nil, err
	case len(header.Name) > maxPath || len(header.Linkname) > maxPath:
		return nil, fmt.Errorf("the path %.200q or its target has more than %d bytes", header.Name, maxPath)
	case header.Size > maxFileBytes:
		return nil, fmt.Errorf("the file %.200q has more than %d TiB", header.Name, maxFileBytes>>40)
	}
	return header, nil
}

// Unpack unpacks an archive in dest, if that is a directory. Otherwise, the top entry becomes dest.
//
// The archive is not trusted. No entry is written outside of the top entry, whatever links the archive
// or the destination contain. Each file appears completely or not at all. By default, existing directories keep
// their modes and owners.
func Unpack(r io.Reader, dest string, o Options) error {
	archive := tar.NewReader(r)
	first, err := nextEntry(archive)
	if err == io.EOF {
		return errors.New("the archive is empty")
	}
	if err != nil {
		return err
	}
	u := &unpacker{Options: o, archive: archive}

	if info, err := os.Stat(dest); err == nil && info.IsDir() {
		if u.Top == "" || u.Top == "." {
			u.Top = "."
			return u.unpackInto(dest, first)
		}
		return u.unpackAs(filepath.Join(dest, u.Top), first)
	}

	// With a final slash, dest names a directory, which only a directory of the archive can become.
	namesDir := strings.HasSuffix(dest, "/")
	if o.Directory || (namesDir && first.Typeflag != tar.TypeDir) {
		return fmt.Errorf("%s is not a directory", dest)
	}
	if u.Top == "" {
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
	identity fs.FileInfo // shows later whether name is still this directory
	// defaultACL is set last, because the entries of the archive must not inherit it.
	defaultACL string
}

// unpackAs unpacks the archive so that its top entry is at path.
func (u *unpacker) unpackAs(path string, first *tar.Header) error {
	if name := filepath.Clean(first.Name); name != u.Top {
		return fmt.Errorf("the archive begins with %.200q instead of %q", name, u.Top)
	}

	if u.Privileged && first.Typeflag != tar.TypeSymlink {
		if target, err := filepath.EvalSymlinks(path); err == nil {
			path = target
		}
	}
	parent, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()

	if err := checkTopEntry(path, first); err != nil {
		return err
	}
	if err := u.writeEntry(parent, filepath.Base(path), first); err != nil {
		return err
	}
	if err := u.unpackBelowTop(path, first); err != nil {
		return err
	}
	return u.finishDirectories(parent)
}

// checkTopEntry returns why the top entry can't be written at path.
func checkTopEntry(path string, top *tar.Header) error {
	if top.Typeflag == tar.TypeLink {
		return errors.New("the archive begins with a hard link")
	}
	if top.Typeflag == tar.TypeDir {
		if info, err := os.Lstat(path); err == nil && !info.IsDir() {
			return fmt.Errorf("%s exists and is not a directory", path) // also a link, which an earlier copy may have left
		}
	}
	return checkDestination(path, top)
}

// unpackBelowTop unpacks the entries after the top entry, which has been written at path.
func (u *unpacker) unpackBelowTop(path string, top *tar.Header) error {
	next, err := nextEntry(u.archive)
	if err == io.EOF {
		return nil
	}
	if err != nil {
		return err
	}
	if top.Typeflag != tar.TypeDir {
		return fmt.Errorf("the archive has more entries than the file %q", u.Top)
	}

	// The names of these directories are relative to another root, so they need their own list.
	below := &unpacker{Options: u.Options, archive: u.archive}
	return below.unpackInto(path, next)
}

// unpackInto unpacks header and the remaining entries, with dir in place of the top entry.
func (u *unpacker) unpackInto(dir string, header *tar.Header) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	for {
		name, err := u.nameBelowTop(header.Name)
		if err != nil {
			return err
		}
		if replacesSpecialFile(root, name, header) {
			return specialFileError(filepath.Join(dir, name))
		}
		if err := u.writeEntry(root, name, header); err != nil {
			return err
		}

		header, err = nextEntry(u.archive)
		if err == io.EOF {
			return u.finishDirectories(root)
		}
		if err != nil {
			return err
		}
	}
}

// replacesSpecialFile reports whether an entry would replace a special file with a file of another type.
func replacesSpecialFile(root *os.Root, name string, header *tar.Header) bool {
	existing, err := root.Lstat(name)
	if err != nil || !isSpecial(existing) {
		return false
	}
	return existing.Mode().Type() != header.FileInfo().Mode().Type()
}

// nameBelowTop returns the name of an entry, relative to the top entry.
func (u *unpacker) nameBelowTop(name string) (string, error) {
	top := "."
	below := filepath.Clean(name)
	if u.Top != "." {
		top, below, _ = strings.Cut(below, "/")
	}

	isInside := top == u.Top && filepath.IsLocal(below)
	if !isInside {
		return "", fmt.Errorf("the archive has the entry %.200q, which is outside of %q", name, u.Top)
	}
	return below, nil
}

// writeEntry writes one entry of the archive at name.
func (u *unpacker) writeEntry(root *os.Root, name string, header *tar.Header) error {
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	if hasOnlyTextACL(header) {
		u.leaveOut("the ACL of", header)
	}
	if header.Typeflag == tar.TypeDir {
		return u.createDirectory(root, name, header)
	}
	isDevice := header.Typeflag == tar.TypeChar || header.Typeflag == tar.TypeBlock
	if isDevice && !u.Privileged {
		u.leaveOut("the device", header)
		return nil
	}

	// The file gets its name only when it is complete.
	temp := filepath.Join(filepath.Dir(name), ".blixard-"+rand.Text())
	err := u.createFile(root, temp, header)
	if errors.Is(err, errUnknownType) {
		if !describesArchive(header) {
			u.leaveOut("the entry", header)
		}
		return nil
	}
	if errors.Is(err, errNoSpecialFiles) {
		u.leaveOut("the special file", header)
		return nil
	}
	defer func() { _ = root.Remove(temp) }() // normally gone after the rename
	if err != nil {
		return fmt.Errorf("write %.200q: %w", name, err)
	}

	if err := root.Rename(temp, name); err != nil {
		return fmt.Errorf("write %.200q: %w", name, err)
	}
	return nil
}

// describesArchive reports whether an entry is a label or a comment of the whole archive, and not a file.
func describesArchive(header *tar.Header) bool {
	const gnuVolumeLabel = 'V'
	return header.Typeflag == tar.TypeXGlobalHeader || header.Typeflag == gnuVolumeLabel
}

// createFile creates an entry other than a directory. A part of it may exist after an error.
func (u *unpacker) createFile(root *os.Root, name string, header *tar.Header) error {
	switch header.Typeflag {
	case tar.TypeReg, tar.TypeGNUSparse:
		return u.writeFile(root, name, header)
	case tar.TypeSymlink:
		return u.createSymlink(root, name, header)
	case tar.TypeLink:
		target, err := u.nameBelowTop(header.Linkname)
		if err != nil {
			return err
		}
		return root.Link(target, name)
	case tar.TypeChar, tar.TypeBlock, tar.TypeFifo:
		return u.createNode(root, name, header)
	}
	return errUnknownType
}

func (u *unpacker) createSymlink(root *os.Root, name string, header *tar.Header) error {
	if err := root.Symlink(header.Linkname, name); err != nil {
		return err
	}
	if err := u.setOwner(root, name, header); err != nil {
		return err
	}
	return setTime(root, name, header.ModTime)
}

func (u *unpacker) writeFile(root *os.Root, name string, header *tar.Header) error {
	f, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err := u.fillFile(f, root, name, header); err != nil {
		_ = f.Close()
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	return setTime(root, name, header.ModTime)
}

// fillFile gives the new file f, which is at name, its content, owner, attributes and mode.
func (u *unpacker) fillFile(f *os.File, root *os.Root, name string, header *tar.Header) error {
	if err := copySparse(f, u.archive); err != nil {
		return err
	}

	// The owner comes first, because its change removes set-ID bits and capabilities.
	if err := u.setOwner(root, name, header); err != nil {
		return err
	}
	if err := u.setAttributes(f, header); err != nil {
		return err
	}

	mode := u.modeOf(header)
	if mode != header.FileInfo().Mode() {
		u.leaveOut("the set-ID bit of", header)
	}
	return f.Chmod(mode)
}

func (u *unpacker) createDirectory(root *os.Root, name string, header *tar.Header) error {
	existing, err := root.Stat(name)
	exists := err == nil && existing.IsDir()
	if exists && !u.UpdateDirectories {
		return nil
	}

	defaultACL := strings.Clone(header.PAXRecords[attributeRecord+DefaultACL])
	delete(header.PAXRecords, attributeRecord+DefaultACL)

	const bytesPerDirectory = 400 // an estimate, without the name
	u.createdBytes += bytesPerDirectory + len(header.Name) + len(defaultACL)
	if u.createdBytes > maxDirectoryBytes {
		return errors.New("the archive has too many directories")
	}

	if !exists {
		if err := root.Mkdir(name, 0o700); err != nil {
			return err
		}
	}
	name = strings.Clone(name) // releases the header
	identity, err := root.Lstat(name)
	if err != nil {
		return err
	}
	if !identity.IsDir() {
		return fmt.Errorf("the archive has redirected the directory %.200q with a link", name)
	}
	u.created = append(u.created, directory{
		name:       name,
		mode:       u.modeOf(header),
		modified:   header.ModTime,
		identity:   identity,
		defaultACL: defaultACL,
	})

	if err := u.setDirectoryAttributes(root, name, header); err != nil {
		return err
	}
	return u.setOwner(root, name, header)
}

func (u *unpacker) setDirectoryAttributes(root *os.Root, name string, header *tar.Header) error {
	if len(header.PAXRecords) == 0 {
		return nil
	}

	f, err := root.Open(name)
	if err != nil {
		return err
	}
	if err := u.setAttributes(f, header); err != nil {
		_ = f.Close()
		return err
	}
	return f.Close()
}

// finishDirectories gives the new directories their times and modes, each before its parent.
func (u *unpacker) finishDirectories(root *os.Root) error {
	for _, dir := range slices.Backward(u.created) {
		if err := u.finishDirectory(root, dir); err != nil {
			return err
		}
	}
	return nil
}

func (u *unpacker) finishDirectory(root *os.Root, d directory) error {
	current, err := root.Stat(d.name)
	if err != nil || !os.SameFile(current, d.identity) {
		return fmt.Errorf("the archive has redirected the directory %.200q with a link", d.name)
	}

	f, err := root.Open(d.name) // Root.Chmod needs /proc/self, which the agent lacks beside a container image
	if err != nil {
		return err
	}

	var aclErr error
	if d.defaultACL != "" {
		aclErr = u.setAttributes(f, &tar.Header{Name: d.name, PAXRecords: map[string]string{attributeRecord + DefaultACL: d.defaultACL}})
	}

	// The directory stays, so it gets its mode also if its time can't be set.
	timeErr := root.Chtimes(d.name, time.Time{}, d.modified)
	modeErr := f.Chmod(d.mode)
	closeErr := f.Close()
	return cmp.Or(aclErr, timeErr, modeErr, closeErr)
}

func (u *unpacker) setOwner(root *os.Root, name string, h *tar.Header) error {
	if !u.KeepOwners {
		return nil
	}
	err := root.Lchown(name, h.Uid, h.Gid)
	if u.OwnersIfPermitted && errors.Is(err, fs.ErrPermission) {
		_ = root.Lchown(name, -1, h.Gid) // succeeds for a group of the caller
		return nil
	}
	return err
}

func (u *unpacker) modeOf(h *tar.Header) fs.FileMode {
	kept := fs.ModePerm | fs.ModeSticky
	if u.Privileged {
		kept |= fs.ModeSetuid | fs.ModeSetgid
	}
	if u.KeepOwners && h.Typeflag == tar.TypeDir {
		kept |= fs.ModeSetgid
	}
	return h.FileInfo().Mode() & kept
}
