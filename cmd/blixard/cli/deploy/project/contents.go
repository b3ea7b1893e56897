package project

import (
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A fingerprint identifies a regular file, a symbolic link, or all of them in a directory. Owners, times and all bits of
// the mode except the owner's x are left out, because they differ between checkouts. The zero value stands for no file.
//
// It has two parts, because release 0.1.0 stores and compares only the first.
type fingerprint struct {
	// head covers the size and the first headBytes.
	head string
	// rest covers the other bytes and the executable bit. It is empty if there is neither, and may be unknownRest.
	rest string
}

const (
	headBytes = 8 << 20
	// unknownRest is the rest of an entry that only 0.1.0 has recorded.
	unknownRest = "?"
)

// contents has a fingerprint for each regular file and symbolic link, by its path in a volume.
type contents map[string]fingerprint

func (c contents) has(name string) bool { return c[name] != fingerprint{} }

func shortHash(text string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(text))) }

// hashContent returns the fingerprint of a regular file. Its rest stays unknown if needsRest rejects the head.
func hashContent(content io.Reader, info fs.FileInfo, needsRest func(head string) bool) (fingerprint, error) {
	hash := sha256.New()
	fmt.Fprintln(hash, "file", info.Size())
	if _, err := io.Copy(hash, io.LimitReader(content, headBytes)); err != nil {
		return fingerprint{}, err
	}
	f := fingerprint{head: fmt.Sprintf("%.8x", hash.Sum(nil))}
	if !needsRest(f.head) {
		f.rest = unknownRest
		return f, nil
	}

	isExecutable := info.Mode()&0o100 != 0
	if !isExecutable && info.Size() <= headBytes {
		return f, nil
	}
	fmt.Fprintln(hash, "executable", isExecutable)
	_, err := io.Copy(hash, io.LimitReader(content, info.Size()-headBytes))
	f.rest = fmt.Sprintf("%.8x", hash.Sum(nil))
	return f, err
}

func hashLink(target string) fingerprint { return fingerprint{head: shortHash("link " + target)} }

// hashLocal returns the fingerprint of a local file, or none for another kind than a regular file or a link.
func hashLocal(name string, info fs.FileInfo) (fingerprint, error) {
	if info.Mode()&fs.ModeSymlink != 0 {
		target, err := os.Readlink(name)
		return hashLink(target), err
	}
	if !info.Mode().IsRegular() || sheetfile.IsAt(name) { // uploads leave a recovery sheet out
		return fingerprint{}, nil
	}

	f, err := draft.OpenRegular(name)
	if err != nil {
		return fingerprint{}, err
	}
	defer f.Close()
	return hashContent(f, info, func(string) bool { return true })
}

// isWithin reports whether a path in a volume is at or below another one. The root is ".".
func isWithin(name, dir string) bool { return bootspec.Within("/"+name, []string{"/" + dir}) }

// below returns the files at or below a path.
func (c contents) below(dir string) contents {
	if c.has(dir) {
		return contents{dir: c[dir]}
	}

	part := maps.Clone(c)
	maps.DeleteFunc(part, func(name string, _ fingerprint) bool { return !isWithin(name, dir) })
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
		sum := folded[dir]
		sum.head = shortHash(sum.head + name + "\x00" + c[name].head)
		if c[name].rest != "" {
			sum.rest = shortHash(sum.rest + name + "\x00" + c[name].rest)
		}
		folded[dir] = sum
	}
	return folded
}
