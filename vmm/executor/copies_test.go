package executor

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitProposal waits until a replication session proposes to change the in-sync copies of a volume.
func (b *bench) awaitProposal(o *logv1.DesiredVolume, kind logv1.InSyncChangeKind) (c *logv1.InSyncChange) {
	b.t.Helper()
	b.awaitObserved(kind.String(), func(seen vmm.Observed) bool {
		return slices.ContainsFunc(seen.Volumes.GetVolumes(), func(r *logv1.VolumeReport) bool {
			c = r.GetReplication().GetChange()
			return c.GetVersion() == o.Replication.Version && c.Kind == kind
		})
	})
	return c
}

// grant waits for a proposal about the session or its only mirror, and sends and returns the desired state that accepts it.
func (b *bench) grant(o *logv1.DesiredVolume, kind logv1.InSyncChangeKind) *logv1.DesiredVolume {
	b.t.Helper()
	c := b.awaitProposal(o, kind)
	o = proto.CloneOf(o)
	r := o.Replication
	r.Version++
	if kind == openChange {
		r.Epoch = &logv1.Incarnation{Generation: 1, Index: r.Version}
		r.SessionKey = c.SessionKey
	} else {
		r.Peers[0].InSync = kind == addChange
	}
	b.sendAction(vmm.Action{Verb: vmm.ReconcileVolumes, Volumes: desiredList(o), Revision: r.Version})
	return o
}

const (
	openChange = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN
	addChange  = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
	dropChange = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP
)

// A guest writes a replicated volume through its block server, which closes its session at a stop, and whose end ends the VM.
func testCopies(t *testing.T, r rig) {
	if needsDiskFiles(r.kind.Hypervisor) && !r.h.canMountDisks() {
		t.Skip("this host can't mount FUSE file systems")
	}
	o := desiredVolume("9-1", 16, rawFormat)
	o.Replication = &logv1.DesiredReplication{Generation: 1, Version: 1, Ref: &logv1.CopyRef{NodeId: 1}, Writer: true}
	i := newInstance("c-copies", 1)
	a := r.vm("c-copies", "")
	a.Spec.GetBoot().Cmdline += " blixard.note=data"
	a.Volumes = []*logv1.VolumeConfig{{Volume: o, Disk: "data"}}
	r.must(vmm.Start, i, a)
	o = r.grant(o, openChange)
	r.awaitConsole(i.UID, "disk data has the marks 1-")
	r.awaitConsole(i.UID, "tick 1 ")
	r.must(vmm.Stop, i, a)
	r.awaitExit(i, vocab.Exited)
	file := r.h.volumes.DiskPath(o.Uid)
	data, _ := os.ReadFile(file)
	if label, err := blockserver.ReadLabel(vfs.OS, filepath.Dir(file)); err != nil || label.Confirmed == nil || len(label.Log.GetBitmap()) > 0 || !bytes.Contains(data, []byte("1-")) {
		t.Fatalf("the label is %v (%v), or the file lacks the guest's mark", label, err)
	}

	i.Attempt = 2
	r.must(vmm.Start, i, a) // with the older desired state
	r.grant(o, openChange)
	r.awaitConsole(i.UID, "attempt=2")
	if err := blockserver.Kill(r.h.paths.serversDir()); err != nil {
		t.Fatal(err)
	}
	if e := r.awaitExit(i, vocab.Crashed); !strings.Contains(e.Message, "block server") || !strings.Contains(e.Message, "signal 9") {
		t.Errorf("the exit is %+v", e)
	}
}

// startMirror creates a mirror on a host of its own. The mirror accepts streams once that host has its desired state.
func startMirror(t *testing.T, dir, sockets string) (*blockserver.Supervisor, *logv1.CopyPeer) {
	port, listenErr := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	s, err := blockserver.NewSupervisor(blockserver.Config{Dir: sockets, Log: slog.New(slog.DiscardHandler), Changed: func() {}})
	err = errors.Join(err, os.WriteFile(filepath.Join(dir, blockserver.DiskFile), nil, 0o600), blockserver.CreateLabel(vfs.OS, dir, &logv1.CopyLabel{Partial: true}))
	err = errors.Join(err, blockserver.CreateKey(vfs.OS, dir, rand.Reader))
	key, readErr := blockserver.ReadPublicKey(vfs.OS, dir)
	if err := errors.Join(listenErr, err, readErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { port.Close(); s.Close(); blockserver.Kill(sockets) })
	go func() {
		for c, err := port.AcceptTCP(); err == nil; c, err = port.AcceptTCP() {
			c.Read(make([]byte, 1)) // blockserver.Marker
			s.Accept(c)
		}
	}()
	return s, &logv1.CopyPeer{Ref: &logv1.CopyRef{NodeId: 2}, Address: port.Addr().String(), Key: key}
}

// A guest syncs numbered blocks while its mirror is lost. A hypervisor that dropped the flushes would let the guest
// confirm blocks that the mirror lacks.
func testSyncReachesMirror(t *testing.T, r rig) {
	if !r.real {
		t.Skip("only a real guest syncs")
	} else if !needsDiskFiles(r.kind.Hypervisor) {
		testtier.SkipUnlessSlow(t) // the short suite has TestCopiesSurviveTheirHost
	}
	dir := t.TempDir()
	sockets := r.h.paths.serversDir() + "2"
	mirror, peer := startMirror(t, dir, sockets)
	o := desiredVolume("9-1", 16, rawFormat)
	o.Replication = &logv1.DesiredReplication{
		Generation: 1, Version: 1, Ref: &logv1.CopyRef{NodeId: 1}, Writer: true, Peers: []*logv1.CopyPeer{peer}, CatchUpBytesPerSecond: 1 << 30,
	}
	i := newInstance("c-sync", 1)
	a := r.vm("c-sync", "")
	a.Spec.GetBoot().Cmdline += " blixard.count=data"
	a.Volumes = []*logv1.VolumeConfig{{Volume: o, Disk: "data"}}
	r.must(vmm.Start, i, a)
	o = r.grant(o, openChange)
	mirrored := proto.CloneOf(o)
	mirrored.Replication.Writer = false
	mirror.Set([]blockserver.Want{{Volume: o.Uid, Dir: dir, Desired: mirrored}})
	o = r.grant(o, addChange)
	r.awaitTicks(i.UID, r.lastTick(i.UID)+20)

	mirror.Close()
	if err := blockserver.Kill(sockets); err != nil {
		t.Fatal(err)
	}
	r.awaitProposal(o, dropChange) // after 4 s, or 80 ticks
	confirmed := r.lastTick(i.UID)
	data, _ := os.ReadFile(filepath.Join(dir, blockserver.DiskFile))
	for n := max(confirmed-100, 1); n <= confirmed; n++ { // the guest has a ring of 128 blocks
		if block := bytes.Repeat(binary.LittleEndian.AppendUint64(nil, uint64(n)), 512); !bytes.HasPrefix(data[n%128*4096:], block) {
			t.Fatalf("the guest has confirmed %d blocks, and the mirror lacks block %d", confirmed, n)
		}
	}
	t.Logf("the mirror has the %d confirmed blocks", confirmed)
	r.grant(o, dropChange)
	r.awaitTicks(i.UID, confirmed+3)
	if console := r.readConsole(i.UID); strings.Contains(console, "error: disk") {
		t.Errorf("the guest has got an error: %s", console)
	}
}

func TestMirrorPrefetchesArtifacts(t *testing.T) {
	t.Parallel()
	content := []byte("a kernel")
	source := newBench(t).putArtifact(content)
	b := newBench(t, func(c *Config) { c.Fetcher = fixedFetcher(content) })
	o := desiredVolume("9-1", 1, rawFormat)
	o.Replication = &logv1.DesiredReplication{Prefetch: []*blixardv1.ImageRef{source}}
	b.sendAction(vmm.Action{Verb: vmm.ReconcileVolumes, Volumes: desiredList(o), Revision: 1})
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		if _, has := b.h.cfg.Store.Has(source.Digest); has {
			return
		} else if time.Now().After(end) {
			t.Fatal("the host has not fetched the artifact")
		}
	}
}

type fixedFetcher []byte

func (fixedFetcher) Servers() []string { return []string{"n1:7946"} }

func (f fixedFetcher) Fetch(context.Context, string, string) (io.ReadCloser, error) {
	return io.NopCloser(bytes.NewReader(f)), nil
}
