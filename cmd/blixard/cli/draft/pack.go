package draft

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/nixflake"
)

// A directory with a flake is uploaded as one archive. The command reports what it has packed,
// because all users of a host can read its Nix store. Files that git ignores are left out, as Nix
// does.

// openLocal opens the local file that r refers to. A directory is packed first, and packed then
// summarizes it for the user.
func (r ref) openLocal() (f *os.File, packed string, err error) {
	path := r.localPath()
	if r.InCluster {
		return nil, "", fs.ErrNotExist
	}
	if r.File != nil {
		return packFile(r.File)
	}
	if r.Field == Files {
		return packFiles(path)
	}
	if r.Field == packedFlake && filepath.Base(path) == "flake.nix" {
		path = filepath.Dir(path)
	}
	if st, err := os.Stat(path); r.Field == packedFlake && err == nil && st.IsDir() {
		return packDirectory(path)
	}
	maxBytes := maxFileBytes[r.Field]
	if f, err = OpenRegular(path); err != nil || maxBytes == 0 {
		return f, "", err
	}
	st, err := f.Stat()
	if err == nil && st.Size() > maxBytes {
		err = fmt.Errorf("%s has %s, and the limit is %s", path, output.Bytes(uint64(st.Size())), output.Bytes(uint64(maxBytes)))
	}
	if err != nil {
		f.Close()
		return nil, "", err
	}
	return f, "", nil
}

// packDirectory packs a directory into an unlinked temporary file, and also returns a summary for the
// user.
func packDirectory(dir string) (*os.File, string, error) {
	source, ignored, unasked := withoutGitIgnored(dir)
	b, err := nixflake.Pack(source)
	if errors.Is(err, fs.ErrNotExist) && fileExists(filepath.Join(dir, "flake.nix")) {
		return nil, "", fmt.Errorf("%s: git ignores its flake.nix", dir)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", dir, err)
	}
	files := 0
	if err := nixflake.Unpack(bytes.NewReader(b), func(string, bool, []byte) error { files++; return nil }); err != nil {
		return nil, "", fmt.Errorf("%s: %w", dir, err)
	}
	said := fmt.Sprintf("packed %s: %d files, %s", dir, files, output.Bytes(uint64(len(b))))
	if files == 1 {
		said = fmt.Sprintf("packed %s: 1 file, %s", dir, output.Bytes(uint64(len(b))))
	}
	if len(ignored) > 0 {
		more := ""
		if len(ignored) > 3 {
			ignored = ignored[:3]
			more = ", ..."
		}
		said += fmt.Sprintf(", without the files that git ignores (%s%s)", output.OneLine(strings.Join(ignored, ", ")), more)
	}
	if unasked {
		said += ", including files that git ignores, because git could not be run"
	}
	f, err := ScratchFile()
	if err != nil {
		return nil, "", err
	}
	_, err = f.Write(b)
	if err == nil {
		_, err = f.Seek(0, 0)
	}
	if err != nil {
		f.Close()
		return nil, "", err
	}
	return f, said, nil
}

// withoutGitIgnored returns a view of dir without the files that git ignores, and their names. If
// git fails, nothing is ignored, and unasked reports whether dir is in a repository.
func withoutGitIgnored(dir string) (source fs.FS, ignored []string, unasked bool) {
	all := os.DirFS(dir)
	out, err := exec.Command("git", "-C", dir, "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory").Output()
	if err != nil {
		return all, nil, inRepository(dir)
	}
	without := map[string]bool{}
	for name := range strings.SplitSeq(string(out), "\x00") {
		if name == "" {
			continue
		}
		without[strings.TrimSuffix(name, "/")] = true
		if base := path.Base(name); base != ".direnv" && !strings.HasPrefix(base, "result") { // too common to mention
			ignored = append(ignored, name)
		}
	}
	return filtered{all, without}, ignored, false
}

func inRepository(dir string) bool {
	dir, err := filepath.Abs(dir)
	for ; err == nil; dir = filepath.Dir(dir) {
		if fileExists(filepath.Join(dir, ".git")) {
			return true
		}
		if dir == filepath.Dir(dir) {
			return false
		}
	}
	return false
}

// filtered is a file system that hides some files and directories.
type filtered struct {
	fs.FS
	without map[string]bool
}

func (f filtered) ReadDir(name string) ([]fs.DirEntry, error) {
	list, err := fs.ReadDir(f.FS, name)
	return slices.DeleteFunc(list, func(e fs.DirEntry) bool { return f.without[path.Join(name, e.Name())] }), err
}

func (f filtered) Open(name string) (fs.File, error) {
	if f.without[name] {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	return f.FS.Open(name)
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// ScratchFile returns an unlinked temporary file.
func ScratchFile() (*os.File, error) {
	f, err := os.CreateTemp("", "blixard-")
	if err == nil {
		os.Remove(f.Name())
	}
	return f, err
}
