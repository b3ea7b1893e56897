package draft

import (
	"bytes"
	"errors"
	"fmt"
	"io"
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
	switch {
	case r.InCluster:
		return nil, "", fs.ErrNotExist
	case r.Parts != nil:
		return packBundle(r.Parts)
	case r.File != nil:
		return packFile(r.File)
	case r.Field == Files:
		return packFiles(path)
	}

	if r.Field == packedFlake {
		if filepath.Base(path) == "flake.nix" {
			path = filepath.Dir(path)
		}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			return packDirectory(path)
		}
	}

	f, err = OpenRegular(path)
	if err != nil {
		return nil, "", err
	}
	if err := checkSize(f, maxFileBytes[r.Field]); err != nil {
		_ = f.Close()
		return nil, "", err
	}
	return f, "", nil
}

// checkSize rejects a file with more than maxBytes, unless that is 0.
func checkSize(f *os.File, maxBytes int64) error {
	if maxBytes == 0 {
		return nil
	}

	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.Size() > maxBytes {
		return fmt.Errorf("%s has %s, and the limit is %s", f.Name(), output.Bytes(uint64(info.Size())), output.Bytes(uint64(maxBytes)))
	}
	return nil
}

// packDirectory packs a directory into an unlinked temporary file, and also returns a summary for the
// user.
func packDirectory(dir string) (*os.File, string, error) {
	source, gitNote := withoutGitIgnored(dir)
	packed, err := nixflake.Pack(source)
	if errors.Is(err, fs.ErrNotExist) && fileExists(filepath.Join(dir, "flake.nix")) {
		return nil, "", fmt.Errorf("%s: git ignores its flake.nix", dir)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", dir, err)
	}

	files, err := countFiles(packed)
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", dir, err)
	}
	size := output.Bytes(uint64(len(packed)))
	summary := fmt.Sprintf("packed %s: %s, %s%s", dir, output.Count(files, "file"), size, gitNote)

	f, err := scratchFileWith(packed)
	if err != nil {
		return nil, "", fmt.Errorf("write the packed flake to a temporary file: %w", err)
	}
	return f, summary, nil
}

func countFiles(packed []byte) (int, error) {
	count := 0
	err := nixflake.Unpack(bytes.NewReader(packed), func(string, bool, []byte) error {
		count++
		return nil
	})
	return count, err
}

// withoutGitIgnored returns a view of dir without the files that git ignores, and a note about them
// that continues the summary. If git fails, nothing is ignored.
func withoutGitIgnored(dir string) (source fs.FS, note string) {
	all := os.DirFS(dir)
	out, err := listGitIgnored(dir)
	if err != nil {
		if inRepository(dir) {
			return all, ", including files that git ignores, because git could not be run"
		}
		return all, ""
	}

	without := map[string]bool{}
	var mentioned []string
	for name := range strings.SplitSeq(string(out), "\x00") {
		if name == "" {
			continue
		}
		without[strings.TrimSuffix(name, "/")] = true

		base := path.Base(name)
		isTooCommon := base == ".direnv" || strings.HasPrefix(base, "result")
		if !isTooCommon {
			mentioned = append(mentioned, name)
		}
	}
	return filtered{all, without}, ignoredNote(mentioned)
}

// listGitIgnored returns the names of the files in dir that git ignores, each followed by a zero byte.
//
// The repository may come from a stranger, and its configuration can name commands. ls-files would run two of them:
// the monitor of the file system, and the transport with which a partial clone fetches a missing object. Other
// subcommands run more, such as filters and hooks.
func listGitIgnored(dir string) ([]byte, error) {
	git := exec.Command("git", "-C", dir,
		"-c", "core.fsmonitor=",
		"-c", "safe.bareRepository=explicit", // a clone brings no .git, but its files can imitate a bare repository
		"ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")

	// Older versions of git have only the second variable, which overrides each configuration.
	git.Env = append(git.Environ(), "GIT_NO_LAZY_FETCH=1", "GIT_ALLOW_PROTOCOL=")
	return git.Output()
}

// ignoredNote names the first of the files that git ignores.
func ignoredNote(names []string) string {
	const maxNames = 3
	if len(names) == 0 {
		return ""
	}

	list := strings.Join(names, ", ")
	if len(names) > maxNames {
		list = strings.Join(names[:maxNames], ", ") + ", ..."
	}
	return ", without the files that git ignores (" + output.OneLine(list) + ")"
}

// inRepository reports whether dir or one of its parents has a .git.
func inRepository(dir string) bool {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return false
	}

	for !fileExists(filepath.Join(dir, ".git")) {
		parent := filepath.Dir(dir)
		if parent == dir {
			return false
		}
		dir = parent
	}
	return true
}

// filtered is a file system that hides some files and directories.
type filtered struct {
	fs.FS
	without map[string]bool
}

func (f filtered) ReadDir(name string) ([]fs.DirEntry, error) {
	list, err := fs.ReadDir(f.FS, name)
	isHidden := func(entry fs.DirEntry) bool { return f.without[path.Join(name, entry.Name())] }
	return slices.DeleteFunc(list, isHidden), err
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
	if errors.Is(err, fs.ErrNotExist) {
		// The cause is not wrapped, because callers would take it for a missing input.
		return nil, fmt.Errorf("the directory %s does not exist: create it, or change TMPDIR", os.TempDir())
	}
	if err != nil {
		return nil, err
	}
	_ = os.Remove(f.Name()) // the file is usable even if it keeps its name
	return f, nil
}

// scratchFileWith returns a ScratchFile from which some content can be read.
func scratchFileWith(content []byte) (*os.File, error) {
	f, err := ScratchFile()
	if err != nil {
		return nil, err
	}

	if _, err := f.Write(content); err != nil {
		_ = f.Close()
		return nil, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}
