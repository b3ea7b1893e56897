package durable

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// Each case ends with the operation that it checks, because any later sync would commit the journal for it.
func TestFileSurvivesPowerCut(t *testing.T) {
	content := []byte("new")
	for _, c := range []struct {
		name string
		// write stores content at path, which is the only file of its directory.
		write func(t *testing.T, path string)
	}{
		{"WriteFile creates", func(t *testing.T, path string) {
			must(t, WriteFile(path, content, 0o600))
		}},
		{"WriteFile replaces", func(t *testing.T, path string) {
			must(t, WriteFile(path, []byte("old"), 0o600))
			must(t, WriteFile(path, content, 0o600))
		}},
		{"Commit without O_TMPFILE", func(t *testing.T, path string) {
			f, err := createNamed(path, 0o600)
			must(t, err)
			defer f.Close()

			_, err = f.Write(content)
			must(t, err)
			must(t, f.Commit())
		}},
		{"Rename", func(t *testing.T, path string) {
			must(t, WriteFile(path+".old", content, 0o600))
			must(t, Rename(path+".old", path))
		}},
		{"Rename from another directory", func(t *testing.T, path string) {
			outside := filepath.Dir(path) + ".file"
			must(t, WriteFile(outside, content, 0o600))
			must(t, Rename(outside, path))
		}},
		{"SyncFile", func(t *testing.T, path string) {
			must(t, WriteFile(path, []byte("old"), 0o600))
			must(t, os.WriteFile(path, content, 0o600))
			must(t, SyncFile(path))
		}},
		{"SyncTree", func(t *testing.T, path string) {
			must(t, os.WriteFile(path, content, 0o600))
			must(t, SyncTree(filepath.Dir(path)))
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			disk := testtier.NewDisk(t)
			path := filepath.Join(disk.Dir, "dir", "file")
			must(t, MkdirAll(filepath.Dir(path), 0o700))

			c.write(t, path)
			disk.CutPower()
			disk.PowerOn()

			wantOnlyFile(t, path, string(content))
		})
	}
}

func TestDirectorySurvivesPowerCut(t *testing.T) {
	for _, c := range []struct {
		name   string
		create func(t *testing.T, dir string)
	}{
		{"MkdirAll", func(t *testing.T, dir string) {
			must(t, MkdirAll(dir, 0o700))
		}},
		{"SyncTree", func(t *testing.T, dir string) {
			must(t, MkdirAll(filepath.Dir(dir), 0o700))
			must(t, os.Mkdir(dir, 0o700))
			must(t, SyncTree(filepath.Dir(dir)))
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			disk := testtier.NewDisk(t)
			dir := filepath.Join(disk.Dir, "parent", "child")

			c.create(t, dir)
			disk.CutPower()
			disk.PowerOn()

			_, err := os.Stat(dir)
			must(t, err)
		})
	}
}
