package executor

import (
	"os"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
)

func TestStartWithUnwritableConsoleLogReleasesVolumes(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.check(os.MkdirAll(b.h.paths.consolePath(b.i.UID), 0o700))

	b.i.Attempt++
	wantErrorWith(t, b.doVerb(vmm.Start, b.i, b.a), "console log")

	if wasOpen := b.h.volumes.Release(b.i.UID); wasOpen {
		t.Error("the VM has no process, and its volume is still open")
	}
}
