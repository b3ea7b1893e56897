package draft

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// readSpec writes a spec file to a directory, and reads it.
func readSpec(t *testing.T, dir, content string) ([]*VM, error) {
	t.Helper()
	path := filepath.Join(dir, "spec.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return ReadSpecs(path, nil)
}

// A module that is too large is rejected before the upload.
func TestModuleIsBounded(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "big.nix"), make([]byte, 2<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	drafts, err := readSpec(t, dir, "name: a\nnixos: {modules: [{file: big.nix}]}")
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := drafts[0].refs()[0].openLocal(); err == nil || !strings.Contains(err.Error(), "2.0 MiB, and the limit is 1.0 MiB") {
		t.Error(err)
	}
	drafts, err = readSpec(t, dir, "name: a\nboot: {kernel: big.nix}")
	if err != nil {
		t.Fatal(err)
	}
	f, _, err := drafts[0].refs()[0].openLocal()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if n, err := io.Copy(io.Discard, f); n != 2<<20 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
}

// Each field that decides how a file is checked exists, and its path is relative to the spec file.
func TestReferencesHaveTheirFields(t *testing.T) {
	dir := t.TempDir()
	drafts, err := readSpec(t, dir, `
{name: a, boot: {kernel: ./f, initrd: ./f, disks: [{source: ./f}]}}
---
{name: b, nixos: {modules: [{file: ./f}]}}`)
	if err != nil {
		t.Fatal(err)
	}
	var fields []protoreflect.FullName
	for _, d := range drafts {
		for _, r := range d.refs() {
			if fields = append(fields, r.Field); r.localPath() != filepath.Join(dir, "f") {
				t.Errorf("%s has the path %s", r.Position, r.localPath())
			}
		}
	}
	if want := []protoreflect.FullName{Kernel, Initrd, DiskSource, moduleFile}; !slices.Equal(fields, want) {
		t.Errorf("got %v, want %v", fields, want)
	}
}

// A missing local file means that the name is that of an image. A missing temporary directory does not.
func TestMissingTemporaryDirectoryIsNoMissingFile(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "none"))
	_, err := ScratchFile()
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want an error that does not count as a missing file", err)
	}
}
