package backupfile

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

func TestCreateReplacesOnlyRegularFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(syscall.Mkfifo("pipe", 0o600), os.WriteFile("file", []byte("old"), 0o600),
		os.Symlink("pipe", "to-pipe"), os.Symlink("none", "to-none"), os.Symlink("file", "to-file"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"pipe", "to-pipe", "to-none", "."} {
		if _, err := Create(path); err == nil {
			t.Errorf("%s would be replaced", path)
		}
	}
	f, err := Create("to-file")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	err = f.Commit()
	target, _ := os.Readlink("to-file")
	if content, _ := os.ReadFile("file"); err != nil || target != "file" || len(content) > 0 {
		t.Errorf("the link leads to %q, and the file has %q: %v", target, content, err)
	}
}
