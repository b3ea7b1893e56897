package runner

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// grantEpoch waits until a new session proposes to open a volume, and returns the order that lets it.
func (b *bench) grantEpoch(o *logv1.VolumeOrder) *logv1.VolumeOrder {
	o = proto.CloneOf(o)
	b.awaitObserved("a proposal to open", func(seen vmm.Observed) bool {
		for _, r := range seen.Volumes.GetVolumes() {
			if c := r.GetReplication().GetChange(); c.GetVersion() == o.Replication.Version {
				o.Replication.SessionKey = c.SessionKey
				return true
			}
		}
		return false
	})
	o.Replication.Version++
	o.Replication.Epoch = &logv1.Incarnation{Generation: 1, Index: o.Replication.Version}
	b.sendAction(vmm.Action{Verb: vmm.Keep, Volumes: orderList(o), Revision: o.Replication.Version})
	return o
}

// A guest writes a replicated volume through its block server, which closes its session at a stop, and whose end ends the VM.
func testCopies(t *testing.T, r rig) {
	if needsDiskFiles(r.kind.Hypervisor) && !r.h.canMountDisks() {
		t.Skip("this host can't mount FUSE file systems")
	}
	o := volumeOrder("9-1", 16, rawFormat)
	o.Replication = &logv1.ReplicationOrder{Generation: 1, Version: 1, Id: &logv1.CopyID{NodeId: 1}, Writer: true}
	i, a := newInstance("c-copies", 1), r.vm("c-copies", "")
	a.Spec.GetImage().Cmdline += " blixard.note=data"
	a.Volumes = []*logv1.VolumeConfig{{Volume: o, Disk: "data"}}
	r.must(vmm.Start, i, a)
	o = r.grantEpoch(o)
	r.awaitConsole(i.UID, "disk data has the marks 1-")
	r.awaitConsole(i.UID, "tick 1 ")
	r.must(vmm.Stop, i, a)
	r.awaitExit(i, driver.Exited)
	file := r.h.volumes.DiskPath(o.Uid)
	data, _ := os.ReadFile(file)
	if report, err := blockserver.ReadLabel(filepath.Dir(file)); err != nil || !report.Label.Closed || !bytes.Contains(data, []byte("1-")) {
		t.Fatalf("the label is %v (%v), or the file lacks the guest's mark", report.GetLabel(), err)
	}

	i.Attempt = 2
	r.must(vmm.Start, i, a) // with the older order
	r.grantEpoch(o)
	r.awaitConsole(i.UID, "attempt=2")
	if err := blockserver.Kill(r.h.paths.serversDir()); err != nil {
		t.Fatal(err)
	}
	if e := r.awaitExit(i, driver.Crashed); !strings.Contains(e.Message, "block server") {
		t.Errorf("the exit is %+v", e)
	}
}

func TestMirrorPrefetchesArtifacts(t *testing.T) {
	t.Parallel()
	content := []byte("a kernel")
	source := &logv1.ArtifactSource{Artifact: newBench(t).putArtifact(content), Addresses: []string{"n1:7946"}}
	b := newBench(t, func(c *Config) { c.Fetcher = fixedFetcher(content) })
	o := volumeOrder("9-1", 1, rawFormat)
	o.Replication = &logv1.ReplicationOrder{Prefetch: []*logv1.ArtifactSource{source}}
	b.sendAction(vmm.Action{Verb: vmm.Keep, Volumes: orderList(o), Revision: 1})
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		if _, has := b.h.cfg.Store.Has(source.Artifact.Digest); has {
			return
		} else if time.Now().After(end) {
			t.Fatal("the host has not fetched the artifact")
		}
	}
}

type fixedFetcher []byte

func (f fixedFetcher) Fetch(context.Context, *logv1.ArtifactSource) (io.ReadCloser, error) {
	return io.NopCloser(bytes.NewReader(f)), nil
}
