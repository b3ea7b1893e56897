package storage

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/testtier"
)

func hasExt4(t *testing.T, path string) bool {
	t.Helper()
	file, err := os.Open(path)
	mustSucceed(t, err)
	defer file.Close()

	magic := make([]byte, 2)
	_, err = file.ReadAt(magic, 0x438)
	mustSucceed(t, err)
	return string(magic) == "\x53\xef"
}

func TestWhichNewVolumesAreFormatted(t *testing.T) {
	for _, c := range []struct {
		name    string
		desired *logv1.DesiredVolume
		want    bool
	}{
		{"a named volume", &logv1.DesiredVolume{SizeMib: 16}, true},
		{"a writable layer", &logv1.DesiredVolume{SizeMib: 16, Owner: "1-3", Disk: bootspec.WritableLayerDisk}, true},
		{"a writer", &logv1.DesiredVolume{SizeMib: 16, Replication: &logv1.DesiredReplication{Writer: true}}, true},
		{"a mirror", &logv1.DesiredVolume{SizeMib: 16, Replication: &logv1.DesiredReplication{}}, false},
		{"another disk of a VM", &logv1.DesiredVolume{SizeMib: 16, Owner: "1-3", Disk: "data"}, false},
		{"a tiny volume", &logv1.DesiredVolume{SizeMib: 15}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			volumes := newVolumeFixture(t, t.TempDir())
			c.desired.Uid = "1-1"

			volumes.SetDesired(desiredList(c.desired), 1)

			if got := hasExt4(t, volumes.DiskPath("1-1")); got != c.want {
				t.Errorf("has a file system: %t, want %t", got, c.want)
			}
		})
	}
}

func TestInterruptedFormatLeavesNoVolume(t *testing.T) {
	programs := t.TempDir()
	killed := filepath.Join(programs, "mke2fs")
	mustSucceed(t, os.WriteFile(killed, []byte("#!/bin/sh\necho half >&3\nkill -9 $$\n"), 0o700))
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	volumes := newVolumeFixture(t, t.TempDir())

	volumes.SetDesired(desiredList(desiredVolume("1-1", 16, rawFormat)), 1)
	if report := volumes.reportOf("1-1"); !report.Absent || !strings.Contains(report.Error, "mke2fs") {
		t.Fatalf("the host reports %v", report)
	}

	mustSucceed(t, os.Remove(killed))
	volumes.RetryReconcile()
	if !hasExt4(t, volumes.DiskPath("1-1")) {
		t.Error("the second attempt has created no file system")
	}
}

func TestFileSystemSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	volumes := newVolumeFixture(t, disk.Dir)

	volumes.SetDesired(desiredList(desiredVolume("1-1", 16, rawFormat)), 1)
	powerCycle(disk)

	if !hasExt4(t, volumes.DiskPath("1-1")) {
		t.Error("the volume exists without its file system")
	}
}
