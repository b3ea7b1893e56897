package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func wantOnlyFile(t *testing.T, path, want string) {
	t.Helper()
	entries, _ := os.ReadDir(filepath.Dir(path))
	if got, err := os.ReadFile(path); string(got) != want || len(entries) != 1 {
		t.Errorf("%s has %q (%v), want %q; its directory has %v", path, got, err, want, entries)
	}
}

func TestOnlyCommitReplacesFile(t *testing.T) {
	for name, create := range map[string]func(string, fs.FileMode) (*File, error){"O_TMPFILE": Create, "temporary name": createNamed} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "file")
			must(t, os.WriteFile(path, []byte("old"), 0o644))
			write := func() *File {
				f, err := create(path, 0o600)
				must(t, err)
				_, err = f.WriteString("new")
				must(t, err)
				return f
			}
			must(t, write().Close())
			wantOnlyFile(t, path, "old")
			f := write()
			must(t, f.Commit(), f.Close())
			wantOnlyFile(t, path, "new")
			if st, err := os.Stat(path); err != nil || st.Mode() != 0o600 {
				t.Errorf("the mode is not 0600: %v, %v", st, err)
			}
		})
	}
}

func TestWriteFileFollowsNoSymlink(t *testing.T) {
	target := filepath.Join(t.TempDir(), "target")
	link := filepath.Join(t.TempDir(), "link")
	must(t, os.WriteFile(target, []byte("old"), 0o600), os.Symlink(target, link), WriteFile(link, []byte("new"), 0o600))
	wantOnlyFile(t, target, "old")
	wantOnlyFile(t, link, "new")
}

func TestSweepDeletesOnlyFileWithoutWriter(t *testing.T) {
	for name, create := range map[string]func(string, fs.FileMode) (*File, error){"O_TMPFILE": Create, "temporary name": createNamed} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "file")
			beginCommit := func(content string) *File {
				f, err := create(path, 0o600)
				must(t, err)
				_, writeErr := f.WriteString(content)
				_, linkErr := f.TempName()
				must(t, writeErr, linkErr)
				return f
			}
			live := beginCommit("live")
			killed := beginCommit("killed")
			must(t, killed.File.Close()) // as the kernel does

			must(t, Sweep(dir, ".", "missing"), live.Commit(), live.Close())
			wantOnlyFile(t, path, "live")
		})
	}
}
