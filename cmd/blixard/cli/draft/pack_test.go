package draft

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/durable"
)

func flakeRef(text, dir string) ref {
	return ref{specfile.Reference{Text: text, Field: packedFlake}, dir}
}

// readSpec writes a spec file to a directory, and reads it.
func readSpec(t *testing.T, dir, content string) ([]*VM, error) {
	t.Helper()
	path := filepath.Join(dir, "spec.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return ReadSpecs(path, nil)
}

func packedNames(t *testing.T, r ref) (names []string, said string, err error) {
	t.Helper()
	f, said, err := r.openLocal()
	if err != nil {
		return nil, "", err
	}
	defer f.Close()
	err = nixflake.Unpack(f, func(name string, _ bool, _ []byte) error { names = append(names, name); return nil })
	return names, said, err
}

func TestFlakeDirectoryIsPacked(t *testing.T) {
	var want []string
	folder := os.DirFS(filepath.Join(flakesDir, "runner-flake"))
	err := fs.WalkDir(folder, ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			want = append(want, name)
		}
		return err
	})
	if err != nil || !slices.Contains(want, "flake.nix") {
		t.Fatal(want, err)
	}
	for _, text := range []string{"runner-flake", "runner-flake/", "./runner-flake/flake.nix"} {
		names, said, err := packedNames(t, flakeRef(text, flakesDir))
		if err != nil || !slices.Equal(names, want) || !strings.Contains(said, fmt.Sprintf("runner-flake: %d files, ", len(want))) {
			t.Errorf("%s: %q, %q, %v", text, names, said, err)
		}
	}
	for r, want := range map[*ref]string{
		new(flakeRef(".", flakesDir)):                                        "flake.nix is missing",
		new(flakeRef("nowhere", flakesDir)):                                  "no such file",
		{specfile.Reference{Text: "runner-flake", Field: Kernel}, flakesDir}: "not a regular file", // only a flake may be a directory
	} {
		if _, _, err := r.openLocal(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v", r, err)
		}
	}
}

func TestPackLeavesOutWhatGitIgnores(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("there is no git")
	}
	top := t.TempDir()
	dir := filepath.Join(top, "infra")
	for name, text := range map[string]string{
		".gitignore": ".env\ntarget/\n*.qcow2\n", "infra/flake.nix": "{ }", "infra/.env": "TOKEN=1", "infra/new.nix": "{ }",
		"infra/target/big": "x", "infra/sub/disk.qcow2": "x", "infra/sub/web.nix": "{ }", "other/private": "x",
	} {
		if err := durable.WriteFileWithParents(filepath.Join(top, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	git := func(args ...string) {
		t.Helper()
		cmd := exec.Command("git", append([]string{"-C", top, "-c", "user.name=x", "-c", "user.email=x"}, args...)...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("git %v: %v\n%s", args, err, out)
		}
	}
	all := []string{".env", "flake.nix", "new.nix", "sub/disk.qcow2", "sub/web.nix", "target/big"}
	if names, said, err := packedNames(t, flakeRef(dir, "")); err != nil || !slices.Equal(names, all) || strings.Contains(said, "git") {
		t.Errorf("without git: %q, %q, %v", names, said, err)
	}
	git("init", "-q")
	git("add", "infra/flake.nix", "infra/sub/web.nix", ".gitignore")
	if err := os.Symlink("/nix/store/x", filepath.Join(dir, "result-x")); err != nil {
		t.Fatal(err)
	}
	want := []string{"flake.nix", "new.nix", "sub/web.nix"}
	names, said, err := packedNames(t, flakeRef(dir, ""))
	if err != nil || !slices.Equal(names, want) || !strings.Contains(said, "3 files") || !strings.Contains(said, "without the files that git ignores (.env, sub/disk.qcow2, target/)") {
		t.Errorf("%q, %q, %v", names, said, err)
	}
	// If git cannot run, all files are packed, with a note.
	t.Setenv("PATH", t.TempDir())
	if names, said, err := packedNames(t, flakeRef(dir, "")); err != nil || !slices.Equal(names, all) || !strings.Contains(said, "git could not be run") {
		t.Errorf("git fails: %q, %q, %v", names, said, err)
	}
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

const flakesDir = "../../../../testdata"

// Each field that decides how a file is checked exists, and its path is relative to the spec file.
func TestReferencesHaveTheirFields(t *testing.T) {
	dir := t.TempDir()
	drafts, err := readSpec(t, dir, `
{name: a, boot: {kernel: ./f, initrd: ./f, disks: [{source: ./f}]}}
---
{name: b, nixos: {modules: [{file: ./f}]}}
---
{name: c, flake: {packed: ./f}}`)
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
	if want := []protoreflect.FullName{Kernel, Initrd, DiskSource, moduleFile, packedFlake}; !slices.Equal(fields, want) {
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
