package container

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestFormatWritesValidExt4(t *testing.T) {
	name := filepath.Join(t.TempDir(), "disk")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Truncate(1 << 20); err != nil {
		t.Fatal(err)
	}
	if err := formatIfBlank(f); err != errTooSmall {
		t.Errorf("a disk of 1 MiB: %v", err)
	}
	if err := f.Truncate(1 << 30); err != nil {
		t.Fatal(err)
	}
	if err := formatIfBlank(f); err != nil {
		t.Fatal(err)
	}
	check, err := exec.LookPath("e2fsck")
	if err != nil {
		t.Skip(err)
	}
	if out, err := exec.Command(check, "-fn", name).CombinedOutput(); err != nil {
		t.Errorf("e2fsck: %v\n%s", err, out)
	}
}

// A disk with any data in its first blocks is not formatted.
func TestFormatKeepsData(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	data := []byte("the user's own")
	if _, err := f.WriteAt(data, 65536); err != nil { // where btrfs has its superblock
		t.Fatal(err)
	}
	if err := f.Truncate(32 << 20); err != nil {
		t.Fatal(err)
	}
	if err := formatIfBlank(f); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 100)
	if _, err := f.ReadAt(got, 1024); err != nil || len(bytes.Trim(got, "\x00")) > 0 {
		t.Errorf("a file system was written: %v", err)
	}
}

func TestConfigRoundTrip(t *testing.T) {
	dir := t.TempDir()
	if _, err := Read(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a guest without a program: %v", err)
	}
	web := &Container{Hostname: "web", Argv: []string{"sh", "-c", "echo \"<x>\""}, AwaitClient: true, Mounts: []Mount{{Disk: "data", Path: "/data"}}}
	want := &Config{Containers: []*Container{web}}
	if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(ConfigFile)), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, ConfigFile), want.Encode(), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := Read(dir)
	if err != nil || !bytes.Equal(got.Encode(), want.Encode()) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestInterruptedFormatIsRepeated(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	first := make([]byte, blockSize)
	err = errors.Join(f.Truncate(32<<20), formatIfBlank(f))
	f.WriteAt(first, 0) // the block that is written last
	err = errors.Join(err, formatIfBlank(f))
	f.ReadAt(first, 0)
	if err != nil || len(bytes.Trim(first, "\x00")) == 0 {
		t.Errorf("the disk has no superblock: %v", err)
	}
}

func TestHostFormatsValidWritableLayer(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := errors.Join(f.Truncate(emptyLayerBytes), FormatWritableLayer(f, emptyLayerBytes)); err != nil || !fillsDisk(f) {
		t.Fatalf("the file system does not fill its disk: %v", err)
	}
	f.Truncate(emptyLayerBytes + 1<<30)
	if fillsDisk(f) {
		t.Error("the file system would not grow with its disk")
	}
	if out, err := exec.Command("e2fsck", "-fn", f.Name()).CombinedOutput(); err != nil && !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("e2fsck: %v\n%s", err, out)
	}
}
