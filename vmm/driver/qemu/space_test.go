package qemu

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage"
)

// A pause would keep the VM on the full host, although another host has its data.
func TestGrowingDiskWithCopiesDoesNotPauseItsVM(t *testing.T) {
	b := driver.Boot{Dir: driver.Dir{Run: t.TempDir()}, Disks: []storage.Disk{
		{Name: "plain", Path: "/volumes/plain"}, {Name: "copied", Path: "/volumes/copied", Server: "copied"},
	}}
	if err := listSparseDisks(b); err != nil {
		t.Fatal(err)
	}
	if list, err := os.ReadFile(filepath.Join(b.Dir.Run, sparseFile)); string(list) != "/volumes/plain" {
		t.Errorf("the guarded disks are %q: %v", list, err)
	}
}
