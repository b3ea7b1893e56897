package executor

import (
	"errors"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// The fake hypervisor takes no lock of its own, like Firecracker.
func TestInstanceLocksItsDisksAndVolumes(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.a.Volumes = []*logv1.VolumeConfig{{Volume: desiredVolume("9-1", 1, rawFormat), Disk: "volume"}}
	dirs := []string{b.h.paths.stateOf(b.i.UID), b.h.volumes.Dir() + "/9-1", filepath.Dir(b.diskFile("data"))}

	b.startVM()
	for _, dir := range dirs {
		if err := storage.CheckDirUnlocked(vfs.OS, dir); !errors.Is(err, storage.ErrInUse) {
			t.Errorf("%s is not locked while the VM runs (%v)", dir, err)
		}
	}

	b.killVM()
	for _, dir := range dirs {
		if err := storage.CheckDirUnlocked(vfs.OS, dir); err != nil {
			t.Errorf("after the end of the VM: %v", err)
		}
	}
}

func TestLockedOwnDiskIsNeitherOpenedNorRemoved(t *testing.T) {
	t.Parallel()
	for writer, lock := range map[string]func(b *diskBench){
		"an instance of which the host has no record": func(b *diskBench) {
			fd, err := vmdir.Lock(filepath.Dir(b.diskFile("data")))
			if err != nil {
				b.t.Fatal(err)
			}
			b.t.Cleanup(func() { vmdir.Unlock(fd) })
		},
		"a hypervisor that a user has started": func(b *diskBench) { lockAsReader(b.t, b.diskFile("data")) },
	} {
		t.Run(writer, func(t *testing.T) {
			b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
			b.startVM()
			b.writeMark("data")
			b.killVM()
			lock(b)

			b.i.Attempt++
			wantErrorWith(t, b.doVerb(vmm.Start, b.i, b.a), storage.ErrInUse.Error())
			b.reconcileOnly(removedVolume(b.desiredVolume(), 0))
			if !fileExists(b.diskFile("data")) || !hasMark(t, b.diskFile("data")) {
				t.Error("the disk is gone")
			}
		})
	}
}
