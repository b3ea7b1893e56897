package qemu

import (
	"os"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage"
)

// An own disk has reserved its whole size.
func TestVolumesWithAndWithoutCopiesAreGuarded(t *testing.T) {
	b := driver.Boot{Dir: driver.Dir{Run: t.TempDir()}, Disks: []storage.Disk{
		{Name: "plain", Path: "/volumes/plain"}, {Name: "copied", Path: "/volumes/copied", Server: "copied"},
		{Name: "own", Path: "/volumes/own", Server: "own"},
	}}
	b.Assignment = &logv1.Assignment{Volumes: []*logv1.VolumeConfig{{Disk: "own", Volume: &logv1.DesiredVolume{Owner: "1-1"}}}}
	if err := listSparseDisks(b); err != nil {
		t.Fatal(err)
	}
	if list, err := os.ReadFile(filepath.Join(b.Dir.Run, sparseFile)); string(list) != "/volumes/plain\x00/volumes/copied" {
		t.Errorf("the guarded disks are %q: %v", list, err)
	}
}
