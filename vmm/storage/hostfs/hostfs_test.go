package hostfs

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

func TestCopyFileKeepsHoles(t *testing.T) {
	from := filepath.Join(t.TempDir(), "a")
	to := filepath.Join(t.TempDir(), "b")
	if err := errors.Join(os.WriteFile(from, []byte("data"), 0o600), os.Truncate(from, 32<<20), CopyFile(t.Context(), vfs.OS, from, to)); err != nil {
		t.Fatal(err)
	}
	if b, _ := os.ReadFile(to); len(b) != 32<<20 || string(b[:4]) != "data" || Usage(vfs.OS, to) > 1<<20 {
		t.Errorf("the copy has %d bytes, and uses %d", len(b), Usage(vfs.OS, to))
	}
}

func TestLostEndOfFileIsNotAHole(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if _, err := file.Write(bytes.Repeat([]byte("x"), 2*blockSize)); err != nil {
		t.Fatal(err)
	}

	err = EachBlock(t.Context(), vfs.OSFile{File: file}, 2*blockSize, func(int64, []byte) error { return file.Truncate(blockSize) })
	if err == nil {
		t.Error("half of the file has passed for all of it")
	}
}

func TestSymlinksAreNotFollowed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	link := filepath.Join(t.TempDir(), "link")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Symlink(file, link)); err != nil {
		t.Fatal(err)
	}
	if SetOwnerAndMode(link, uint32(os.Geteuid()), uint32(os.Getegid()), 0o666) == nil || CopyFile(t.Context(), vfs.OS, link, file+".copy") == nil {
		t.Error("a symlink was followed")
	}
}

func TestPunchZerosKeepsContent(t *testing.T) {
	page := os.Getpagesize()
	path := filepath.Join(t.TempDir(), "memory")
	want := make([]byte, 1000*page+5)
	for _, at := range []int{3 * page, 5*page - 1, 700 * page} {
		want[at] = 1
	}
	if err := cmp.Or(os.WriteFile(path, want, 0o600), PunchZeros(t.Context(), path)); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(path); !bytes.Equal(got, want) || Usage(vfs.OS, path) > int64(8*page) {
		t.Errorf("the file has changed, or uses %d bytes (%v)", Usage(vfs.OS, path), err)
	}
}
