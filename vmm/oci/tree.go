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
	// cleared are the fresh inodes without files of lower layers, so that whiteouts visit each only once.
	cleared map[*erofs.Inode]bool
	// devices has the paths of the device files that were left out. Hard links to them are left out, too.
	devices        map[string]bool
	layerBytesLeft int64
	fileBytesLeft  int64 // separate, because sparse files can exceed their layer
	entriesLeft    int
}

const (
	whiteout     = ".wh."
	opaque       = ".wh..wh..opq"
	maxPath      = 4095
	maxName      = 255
	maxLinks     = 40 // symbolic links in one path, as in the kernel
	maxPathDepth = 255
	entryBytes   = 256 // bytes of names and attributes that count as one more entry
	recordBytes  = 48  // memory overhead of an attribute
)

func newTree(w *erofs.Writer, limits Limits) *tree {
	return &tree{w: w, root: newDir(), devices: map[string]bool{}, layerBytesLeft: limits.Bytes, fileBytesLeft: limits.Bytes, entriesLeft: limits.Files}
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
		h, err := archive.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return wrapTarError(err)
		}

		size := len(h.Name) + len(h.Linkname)
		for key, value := range h.PAXRecords {
			size += len(key) + len(value) + recordBytes
		}
		if err := t.countFiles(1 + size/entryBytes); err != nil {
			return err
		}
		if err := t.applyEntry(h, archive); err != nil {
			return fmt.Errorf("%.200q: %w", h.Name, err)
		}
	}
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
	if len(name) > maxPath || strings.ContainsRune(name, 0) {
		return nil, fmt.Errorf("%w: the path is too long or has a NUL", ErrInvalid)
	}
	var parts []string
	for p := range strings.SplitSeq(name, "/") {
		switch {
		case p == "..":
			return nil, fmt.Errorf("%w: the path has '..'", ErrInvalid)
		case len(p) > maxName:
			return nil, fmt.Errorf("%w: a name has more than %d bytes", ErrInvalid, maxName)
		case p != "" && p != ".":
			parts = append(parts, p)
		}
	}
	if len(parts) > maxPathDepth {
		return nil, fmt.Errorf("%w: the path has more than %d directories", ErrInvalid, maxPathDepth)
	}
	return parts, nil
}

func (t *tree) applyEntry(h *tar.Header, data io.Reader) error {
	if h.Typeflag == tar.TypeXGlobalHeader {
		return nil
	}
	parts, err := splitPath(h.Name)
	if err != nil {
		return err
	}
	if len(parts) == 0 {
		if h.Typeflag == tar.TypeDir {
			return copyMetadata(t.root, h)
		}
		return fmt.Errorf("%w: the root is not a directory", ErrInvalid)
	}

	dir, err := t.resolveDir(parts[:len(parts)-1])
	if err != nil {
		return err
	}
	name := parts[len(parts)-1]
	if name == opaque {
		for n := range dir.Entries {
			t.hideLower(dir, n)
		}
		return nil
	}
	if hidden, ok := strings.CutPrefix(name, whiteout); ok {
		if strings.HasPrefix(hidden, whiteout) { // metadata of a storage driver
			return nil
		}
		t.hideLower(dir, hidden)
		return nil
	}

	i := &erofs.Inode{}
	delete(t.devices, path.Join(parts...))
	switch h.Typeflag {
	case tar.TypeDir:
		i = dir.Entries[name]
		if i == nil || !i.IsDir() {
			i = newDir()
		}
	case tar.TypeReg, tar.TypeGNUSparse:
		t.fileBytesLeft -= h.Size
		if t.fileBytesLeft < 0 {
			return fmt.Errorf("%w: its files have more bytes than the limit", ErrLimit)
		}
		i.Mode = erofs.TypeRegular
		i.Data, err = t.w.Write(data)
		if err != nil {
			return err
		}
	case tar.TypeSymlink:
		if h.Linkname == "" || len(h.Linkname) > maxPath || strings.ContainsRune(h.Linkname, 0) {
			return fmt.Errorf("%w: the link has no valid target", ErrInvalid)
		}
		i.Mode = erofs.TypeLink
		i.Target = h.Linkname
	case tar.TypeLink:
		if t.devices[path.Clean("/" + h.Linkname)[1:]] {
			delete(dir.Entries, name)
			return nil
		}
		if i, err = t.hardLinkTarget(h.Linkname); err != nil {
			return err
		}
		t.inLayer[i] = true
		dir.Entries[name] = i
		return nil
	case tar.TypeFifo:
		i.Mode = erofs.TypeFifo
	case tar.TypeChar, tar.TypeBlock:
		delete(dir.Entries, name) // the guest mounts its own /dev
		t.devices[path.Join(parts...)] = true
		return nil
	default:
		return fmt.Errorf("%w: it has a file of the unknown type %q", ErrInvalid, h.Typeflag)
	}
	t.inLayer[i] = true
	dir.Entries[name] = i
	return copyMetadata(i, h)
}

// hideLower removes the files that lower layers have at a name, and keeps those of the present layer.
func (t *tree) hideLower(dir *erofs.Inode, name string) {
	i := dir.Entries[name]
	if !t.inLayer[i] {
		delete(dir.Entries, name)
		return
	}
	if t.cleared[i] {
		return
	}

	t.cleared[i] = true
	for below := range i.Entries {
		t.hideLower(i, below)
	}
}

// copyMetadata copies the mode, owner, time and supported extended attributes from a tar header.
func copyMetadata(i *erofs.Inode, h *tar.Header) error {
	if h.Uid < 0 || h.Gid < 0 || h.Uid >= 1<<32-1 || h.Gid >= 1<<32-1 {
		return fmt.Errorf("%w: it has no valid owner", ErrInvalid)
	}

	i.Mode = i.Mode&erofs.TypeMask | uint32(h.Mode)&0o7777
	i.UID = uint32(h.Uid)
	i.GID = uint32(h.Gid)
	i.MtimeSec = max(h.ModTime.Unix(), 0)
	i.MtimeNs = uint32(h.ModTime.Nanosecond())

	i.Xattrs = nil
	for key, value := range h.PAXRecords {
		name, ok := strings.CutPrefix(key, "SCHILY.xattr.")
		if ok && (name == "security.capability" || strings.HasPrefix(name, "user.")) {
			if i.Xattrs == nil {
				i.Xattrs = map[string]string{}
			}
			i.Xattrs[name] = value
		}
	}
	return nil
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
	i := dir.Entries[parts[len(parts)-1]]
	if i == nil || i.IsDir() {
		return nil, fmt.Errorf("%w: a link leads to %.200q, which is not a file of the image", ErrInvalid, name)
	}
	return i, nil
}

// resolveDir returns a directory, and creates it if necessary. Symbolic links are followed within
// the tree, as they would be in the running VM.
func (t *tree) resolveDir(parts []string) (*erofs.Inode, error) {
	stack := []*erofs.Inode{t.root}
	links := 0
	for len(parts) > 0 {
		name := parts[0]
		dir := stack[len(stack)-1]
		parts = parts[1:]
		if name == ".." {
			stack = stack[:len(stack)-1]
			if len(stack) == 0 {
				return nil, fmt.Errorf("%w: a link on the path leaves the root", ErrInvalid)
			}
			continue
		}

		entry := dir.Entries[name]
		switch {
		case entry == nil:
			if err := t.countFiles(1); err != nil {
				return nil, err
			}
			entry = newDir()
			dir.Entries[name] = entry
		case entry.Mode&erofs.TypeMask == erofs.TypeLink:
			links++
			if links > maxLinks {
				return nil, fmt.Errorf("%w: the path leads through too many links", ErrInvalid)
			}
			if path.IsAbs(entry.Target) {
				stack = stack[:1]
			}
			var more []string
			for p := range strings.SplitSeq(entry.Target, "/") {
				if p != "" && p != "." {
					more = append(more, p)
				}
			}
			parts = append(more, parts...)
			if len(parts) > 2*maxPathDepth {
				return nil, fmt.Errorf("%w: the path has too many directories", ErrInvalid)
			}
			continue
		case !entry.IsDir():
			return nil, fmt.Errorf("%w: %.200q is a file and not a directory", ErrInvalid, name)
		}

		t.inLayer[entry] = true
		stack = append(stack, entry)
		if len(stack) > 2*maxPathDepth {
			return nil, fmt.Errorf("%w: the path has too many directories", ErrInvalid)
		}
	}
	return stack[len(stack)-1], nil
}
