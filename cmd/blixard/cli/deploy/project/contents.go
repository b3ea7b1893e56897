package project

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/vmm/bootspec"
)

// hashedBytes is how much of a file's content counts, beside its size. Each deploy reads that, also of an old database.
const hashedBytes = 8 << 20

// contents has a hash for each regular file and symbolic link, by its path in a volume. Owners, modes and times are
// left out, because they differ between checkouts.
type contents map[string]string

func hashContent(content io.Reader, size int64) (string, error) {
	hash := sha256.New()
	fmt.Fprintln(hash, "file", size)
	_, err := io.Copy(hash, io.LimitReader(content, hashedBytes))
	return fmt.Sprintf("%.8x", hash.Sum(nil)), err
}

func hashLink(target string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte("link "+target)))
}

// hashLocal returns the hash of a local file, or "" for another kind than a regular file or a link.
func hashLocal(name string, info fs.FileInfo) (string, error) {
	if info.Mode()&fs.ModeSymlink != 0 {
		target, err := os.Readlink(name)
		return hashLink(target), err
	}
	if !info.Mode().IsRegular() {
		return "", nil
	}

	f, err := draft.OpenRegular(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return hashContent(f, info.Size())
}

// isWithin reports whether a path in a volume is at or below another one. The root is ".".
func isWithin(name, dir string) bool { return bootspec.Within("/"+name, []string{"/" + dir}) }

// below returns the files at or below a path.
func (c contents) below(dir string) contents {
	if hash := c[dir]; hash != "" {
		return contents{dir: hash}
	}

	part := maps.Clone(c)
	maps.DeleteFunc(part, func(name, _ string) bool { return !isWithin(name, dir) })
	return part
}

// fold returns the contents with one entry for each directory at a depth, in place of its files.
func (c contents) fold(depth int) contents {
	folded := contents{}
	for _, name := range slices.Sorted(maps.Keys(c)) {
		// JSON can't store other names than UTF-8.
		parts := strings.Split(strings.ToValidUTF8(name, "?"), "/")
		if len(parts) <= depth {
			folded[path.Join(parts...)] = c[name]
			continue
		}
		dir := path.Join(".", path.Join(parts[:depth]...))
		folded[dir] = fmt.Sprintf("%.8x", sha256.Sum256([]byte(folded[dir]+name+"\x00"+c[name])))
	}
	return folded
}

// matchesArchive reports whether an archive of the path top has exactly these files. It stops at the first difference,
// because a guest can send any amount.
func (c contents) matchesArchive(top string, archive io.Reader) (bool, error) {
	inVolume := func(entry string) string {
		_, below, _ := strings.Cut(entry, "/")
		return path.Join(top, below)
	}

	found := contents{}
	entries := tar.NewReader(archive)
	for {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return len(found) == len(c), nil
		}
		if err != nil {
			return false, err
		}

		name := inVolume(header.Name)
		switch header.Typeflag {
		case tar.TypeReg:
			found[name], err = hashContent(entries, header.Size)
		case tar.TypeSymlink:
			found[name] = hashLink(header.Linkname)
		case tar.TypeLink:
			found[name] = found[inVolume(header.Linkname)]
		default:
			continue
		}
		if err != nil || c[name] == "" || found[name] != c[name] {
			return false, err
		}
	}
}

// A baseline has the local files of a directory as they were when they last reached its volume.
type baseline struct {
	// Checkout identifies the machine and the directory from which the files came.
	Checkout string `json:"checkout"`
	// Files are folded at Depth, which is as large as the limit of the annotation permits.
	Depth int      `json:"depth"`
	Files contents `json:"files"`
}

// maxBaselineBytes is enough for some hundred files. The annotation is part of each list of volumes.
const maxBaselineBytes = 16 << 10

func newBaseline(root string, files contents) baseline {
	const maxDepth = 16

	b := baseline{Checkout: checkoutOf(root)}
	for b.Depth = maxDepth; ; b.Depth-- {
		b.Files = files.fold(b.Depth)
		if b.fits() { // a depth of 0 has one entry
			return b
		}
	}
}

func (b baseline) fits() bool { return len(b.String()) <= maxBaselineBytes }

func (b baseline) String() string {
	text, _ := json.Marshal(b) // all fields have plain types
	return string(text)
}

// parseBaseline reports whether a text is a baseline, and returns it.
func parseBaseline(text string) (b baseline, isValid bool) {
	if json.Unmarshal([]byte(text), &b) != nil || b.Depth < 0 || b.Files == nil {
		return b, false
	}
	maps.DeleteFunc(b.Files, func(name, _ string) bool { return !filepath.IsLocal(name) })
	return b, true
}

func checkoutOf(root string) string {
	machine, _ := os.Hostname() // without it, the path alone decides
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(machine+":"+root)))
}
