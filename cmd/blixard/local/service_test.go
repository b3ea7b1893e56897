package local

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/daemon"
)

func TestServiceWaitsForEachDirectoryOfTheNode(t *testing.T) {
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	link := filepath.Join(dir, "link")
	if err := os.Mkdir(disk, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(disk, link); err != nil {
		t.Fatal(err)
	}

	for name, test := range map[string]struct {
		config daemon.Config
		want   []string
	}{
		"the default":     {daemon.Config{DataDir: "/var/lib/blixard"}, nil},
		"a similar name":  {daemon.Config{DataDir: "/var/lib/blixard2/"}, []string{"/var/lib/blixard2"}},
		"a subdirectory":  {daemon.Config{DataDir: "/var/lib/blixard/data"}, []string{"/var/lib/blixard/data"}},
		"templates":       {daemon.Config{DataDir: "/var/lib/blixard", TemplateDir: "/mnt/fast"}, []string{"/mnt/fast"}},
		"a symbolic link": {daemon.Config{DataDir: link}, []string{disk, link}},
	} {
		if got := otherDirectories(&test.config); !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
