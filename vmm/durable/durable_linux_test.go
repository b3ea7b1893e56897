package durable

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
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
	target, link := filepath.Join(t.TempDir(), "target"), filepath.Join(t.TempDir(), "link")
	must(t, os.WriteFile(target, []byte("old"), 0o600), os.Symlink(target, link), WriteFile(link, []byte("new"), 0o600))
	wantOnlyFile(t, target, "old")
	wantOnlyFile(t, link, "new")
}

// cutPower makes a file system drop all that is not on its disk yet (FS_IOC_SHUTDOWN with NOLOGFLUSH).
func cutPower(t *testing.T, dir string) {
	const shutdown, noLogFlush = 0x8004587d, 2
	d, err := os.Open(dir)
	must(t, err)
	must(t, unix.IoctlSetPointerInt(int(d.Fd()), shutdown, noLogFlush), d.Close())
}

func TestFileSurvivesPowerCut(t *testing.T) {
	image, dir := filepath.Join(t.TempDir(), "ext4"), t.TempDir()
	mount := func() error { return exec.Command("mount", "-o", "loop", image, dir).Run() }
	if exec.Command("mkfs.ext4", "-q", image, "16M").Run() != nil || mount() != nil {
		t.Skip("the test needs mkfs.ext4, root and a loop device")
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, 0) })
	path, control := filepath.Join(dir, "a", "b", "file"), filepath.Join(dir, "control")
	must(t, MkdirAll(filepath.Dir(path), 0o700), WriteFile(path, []byte("content"), 0o600), os.WriteFile(control, []byte("content"), 0o600))
	cutPower(t, dir)
	must(t, unix.Unmount(dir, 0), mount())
	wantOnlyFile(t, path, "content")
	if b, _ := os.ReadFile(control); len(b) > 0 {
		t.Error("a file without a sync has survived, so the power cut proves nothing")
	}
}
