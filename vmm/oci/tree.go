package oci

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"github.com/blixard/blixard/vmm/oci/erofs"
)

// tree is the file system of the layers so far.
type tree struct {
	w    *erofs.Writer
	root *erofs.Inode
	// inLayer holds the inodes of the current layer, which an opaque whiteout keeps.
	inLayer map[*erofs.Inode]bool
	// cleared are the inodes of inLayer without files of lower layers, so that whiteouts visit each only once.
	cleared map[*erofs.Inode]bool
	// devices has the paths of the device files that were left out. Hard links to them are left out, too.
	devices        map[string]bool
	layerBytesLeft int64
	fileBytesLeft  int64 // separate, because sparse files can exceed their layer
	entriesLeft    int
}

const (
	whiteout      = ".wh."
	opaque        = ".wh..wh..opq"
	maxPath       = 4095
	maxName       = 255
	maxLinks      = 40 // symbolic links in one path, as in the kernel
	maxPathDepth  = 255
	entryBytes    = 256 // bytes of names and attributes that count as one more entry
	followedBytes = 64  // bytes in the target of a link that count as an entry, each time that a path leads through it
	recordBytes   = 48  // memory overhead of an attribute
)

func newTree(w *erofs.Writer, limits Limits) *tree {
	return &tree{
		w:              w,
		root:           newDir(),
		devices:        map[string]bool{},
		layerBytesLeft: limits.Bytes,
		fileBytesLeft:  limits.Bytes,
		entriesLeft:    limits.Files,
	}
}

func newDir() *erofs.Inode {
	return &erofs.Inode{Mode: erofs.TypeDir | 0o755, Entries: map[string]*erofs.Inode{}}
}

// applyLayer applies a layer: a tar archive in which whiteout entries remove files of the layers
// below.
func (t *tree) applyLayer(r io.Reader) error {
	t.inLayer = map[*erofs.Inode]bool{}
	t.cleared = map[*erofs.Inode]bool{}

	archive := tar.NewReader(r)
	for {
		header, err := archive.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return wrapTarError(err)
		}

		if err := t.countFiles(entryCost(header)); err != nil {
			return err
		}
		if err := t.applyEntry(header, archive); err != nil {
			return fmt.Errorf("%.200q: %w", header.Name, err)
		}
	}
}

// entryCost returns as how many entries a header counts. Long names and attributes use memory too.
func entryCost(h *tar.Header) int {
	size := len(h.Name) + len(h.Linkname)
	for key, value := range h.PAXRecords {
		size += len(key) + len(value) + recordBytes
	}
	return 1 + size/entryBytes
}

// countFiles counts entries against the limit, which bounds the memory of the tree.
func (t *tree) countFiles(n int) error {
	t.entriesLeft -= n
	if t.entriesLeft < 0 {
		return fmt.Errorf("%w: its layers have too many files", ErrLimit)
	}
	return nil
}

func wrapTarError(err error) error {
	if errors.Is(err, tar.ErrHeader) {
		return fmt.Errorf("%w: the layer is not a tar archive: %w", ErrInvalid, err)
	}
	return err
}

// splitPath validates a path, and returns its components below the root.
func splitPath(name string) ([]string, error) {
	if !isValidPath(name) {
		return nil, fmt.Errorf("%w: the path is too long or has a NUL", ErrInvalid)
	}

	parts := components(name)
	for _, part := range parts {
		if part == ".." {
			return nil, fmt.Errorf("%w: the path has '..'", ErrInvalid)
		}
		if len(part) > maxName {
			return nil, fmt.Errorf("%w: a name has more than %d bytes", ErrInvalid, maxName)
		}
	}
	if len(parts) > maxPathDepth {
		return nil, fmt.Errorf("%w: the path has more than %d directories", ErrInvalid, maxPathDepth)
	}
	return parts, nil
}

func isValidPath(name string) bool { return len(name) <= maxPath && !strings.ContainsRune(name, 0) }

// components returns the names in a path, without "." and empty ones.
func components(name string) []string {
	var parts []string
	for part := range strings.SplitSeq(name, "/") {
		if part != "" && part != "." {
			parts = append(parts, part)
		}
	}
	return parts
}

// applyEntry applies one entry of a layer. data has the content of a regular file.
func (t *tree) applyEntry(h *tar.Header, data io.Reader) error {
	if h.Typeflag == tar.TypeXGlobalHeader {
		return nil
	}

	parts, err := splitPath(h.Name)
	if err != nil {
		return err
	}
	if isRoot := len(parts) == 0; isRoot {
		if h.Typeflag != tar.TypeDir {
			return fmt.Errorf("%w: the root is not a directory", ErrInvalid)
		}
		return copyMetadata(t.root, h)
	}

	dir, err := t.resolveDir(parts[:len(parts)-1])
	if err != nil {
		return err
	}
	name := parts[len(parts)-1]
	if strings.HasPrefix(name, whiteout) {
		t.applyWhiteout(dir, name)
		return nil
	}

	fullPath := path.Join(parts...)
	delete(t.devices, fullPath) // the entry replaces what was at its path
	switch h.Typeflag {
	case tar.TypeChar, tar.TypeBlock: // the guest mounts its own /dev
		delete(dir.Entries, name)
		t.devices[fullPath] = true
		return nil
	case tar.TypeLink:
		return t.addHardLink(dir, name, h.Linkname)
	}

	inode, err := t.inodeFor(h, data, dir.Entries[name])
	if err != nil {
		return err
	}
	t.addEntry(dir, name, inode)
	return copyMetadata(inode, h)
}

// applyWhiteout applies an entry of a directory whose name starts with the prefix of whiteouts.
func (t *tree) applyWhiteout(dir *erofs.Inode, name string) {
	if name == opaque {
		if t.cleared[dir] {
			return
		}
		t.cleared[dir] = true
		for entry := range dir.Entries {
			t.hideLower(dir, entry)
		}
		return
	}

	hidden := strings.TrimPrefix(name, whiteout)
	if strings.HasPrefix(hidden, whiteout) { // metadata of a storage driver
		return
	}
	t.hideLower(dir, hidden)
}

// addHardLink gives the file at the path target another name. A link to a device is left out, as the device was.
func (t *tree) addHardLink(dir *erofs.Inode, name, target string) error {
	if t.devices[cleanPath(target)] {
		delete(dir.Entries, name)
		return nil
	}

	inode, err := t.hardLinkTarget(target)
	if err != nil {
		return err
	}
	t.addEntry(dir, name, inode)
	return nil
}

// addEntry gives an inode a name, as a part of the present layer.
func (t *tree) addEntry(dir *erofs.Inode, name string, inode *erofs.Inode) {
	t.inLayer[inode] = true
	dir.Entries[name] = inode
}

// inodeFor returns the inode for an entry, without its metadata. existing is the inode at its path, or nil.
func (t *tree) inodeFor(h *tar.Header, data io.Reader, existing *erofs.Inode) (*erofs.Inode, error) {
	switch h.Typeflag {
	case tar.TypeDir:
		if existing != nil && existing.IsDir() { // a directory keeps the files of lower layers
			return existing, nil
		}
		return newDir(), nil

	case tar.TypeReg, tar.TypeGNUSparse:
		t.fileBytesLeft -= h.Size
		if t.fileBytesLeft < 0 {
			return nil, fmt.Errorf("%w: its files have more bytes than the limit", ErrLimit)
		}
		extent, err := t.w.Write(data)
		if err != nil {
			return nil, err
		}
		return &erofs.Inode{Mode: erofs.TypeRegular, Data: extent}, nil

	case tar.TypeSymlink:
		if h.Linkname == "" || !isValidPath(h.Linkname) {
			return nil, fmt.Errorf("%w: the link has no valid target", ErrInvalid)
		}
		return &erofs.Inode{Mode: erofs.TypeLink, Target: h.Linkname}, nil

	case tar.TypeFifo:
		return &erofs.Inode{Mode: erofs.TypeFifo}, nil
	}
	return nil, fmt.Errorf("%w: it has a file of the unknown type %q", ErrInvalid, h.Typeflag)
}

// hideLower removes the files that lower layers have at a name, and keeps those of the present layer.
func (t *tree) hideLower(dir *erofs.Inode, name string) {
	inode := dir.Entries[name]
	if !t.inLayer[inode] {
		delete(dir.Entries, name)
		return
	}
	if t.cleared[inode] {
		return
	}

	t.cleared[inode] = true
	for below := range inode.Entries {
		t.hideLower(inode, below)
	}
}

// copyMetadata copies the mode, owner, time and supported extended attributes from a tar header.
func copyMetadata(i *erofs.Inode, h *tar.Header) error {
	if !isValidOwner(h.Uid) || !isValidOwner(h.Gid) {
		return fmt.Errorf("%w: it has no valid owner", ErrInvalid)
	}

	const permissionBits = 0o7777 // with setuid, setgid and sticky
	i.Mode = (i.Mode & erofs.TypeMask) | (uint32(h.Mode) & permissionBits)
	i.UID = uint32(h.Uid)
	i.GID = uint32(h.Gid)
	i.MtimeSec = max(h.ModTime.Unix(), 0)
	i.MtimeNs = uint32(h.ModTime.Nanosecond())
	i.Xattrs = supportedXattrs(h)
	return nil
}

// isValidOwner reports whether Linux accepts the id of a user or group. The highest 32-bit number is reserved.
func isValidOwner(id int) bool { return id >= 0 && id < 1<<32-1 }

// supportedXattrs returns the capabilities and the user's extended attributes in a header, or nil.
func supportedXattrs(h *tar.Header) map[string]string {
	var xattrs map[string]string
	for key, value := range h.PAXRecords {
		name, isXattr := strings.CutPrefix(key, "SCHILY.xattr.")
		isSupported := name == "security.capability" || strings.HasPrefix(name, "user.")
		if !isXattr || !isSupported {
			continue
		}

		if xattrs == nil {
			xattrs = map[string]string{}
		}
		xattrs[name] = value
	}
	return xattrs
}

// hardLinkTarget returns the file that a hard link names.
func (t *tree) hardLinkTarget(name string) (*erofs.Inode, error) {
	parts, err := splitPath(name)
	if err != nil || len(parts) == 0 {
		return nil, errors.Join(err, fmt.Errorf("%w: the link has no valid target", ErrInvalid))
	}

	dir, err := t.resolveDir(parts[:len(parts)-1])
	if err != nil {
		return nil, err
	}
	target := dir.Entries[parts[len(parts)-1]]
	if target == nil || target.IsDir() {
		return nil, fmt.Errorf("%w: a link leads to %.200q, which is not a file of the image", ErrInvalid, name)
	}
	return target, nil
}

// resolveDir returns a directory, and creates it if necessary. Symbolic links are followed within
// the tree, as they would be in the running VM.
func (t *tree) resolveDir(parts []string) (*erofs.Inode, error) {
	const maxResolvedDepth = 2 * maxPathDepth

	stack := []*erofs.Inode{t.root} // the directories from the root to the present one
	links := 0
	for len(parts) > 0 {
		name := parts[0]
		parts = parts[1:]

		if name == ".." { // only the target of a link can have this
			if len(stack) == 1 {
				return nil, fmt.Errorf("%w: a link on the path leaves the root", ErrInvalid)
			}
			stack = stack[:len(stack)-1]
			continue
		}

		entry, err := t.lookUpOrCreateDir(stack[len(stack)-1], name)
		if err != nil {
			return nil, err
		}

		switch entry.Mode & erofs.TypeMask {
		case erofs.TypeDir:
			t.inLayer[entry] = true
			stack = append(stack, entry)
		case erofs.TypeLink: // the path continues with the target
			links++
			if links > maxLinks {
				return nil, fmt.Errorf("%w: the path leads through too many links", ErrInvalid)
			}
			if err := t.countFiles(len(entry.Target) / followedBytes); err != nil {
				return nil, err
			}
			if path.IsAbs(entry.Target) {
				stack = stack[:1]
			}
			parts = append(components(entry.Target), parts...)
		default:
			return nil, fmt.Errorf("%w: %.200q is a file and not a directory", ErrInvalid, name)
		}

		if len(parts) > maxResolvedDepth || len(stack) > maxResolvedDepth {
			return nil, fmt.Errorf("%w: the path has too many directories", ErrInvalid)
		}
	}
	return stack[len(stack)-1], nil
}

// lookUpOrCreateDir returns the entry of a directory with a name, which may be of any type. A missing one becomes a directory.
func (t *tree) lookUpOrCreateDir(dir *erofs.Inode, name string) (*erofs.Inode, error) {
	if entry := dir.Entries[name]; entry != nil {
		return entry, nil
	}

	if err := t.countFiles(1); err != nil {
		return nil, err
	}
	entry := newDir()
	dir.Entries[name] = entry
	return entry, nil
}
