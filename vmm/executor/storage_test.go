package executor

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

const (
	rawFormat = logv1.VolumeFormat_VOLUME_FORMAT_RAW
)

func desiredVolume(uid string, mib uint64, format logv1.VolumeFormat) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{Uid: uid, Name: "v" + uid, SizeMib: mib, Format: format}
}

func volumeMount(o *logv1.DesiredVolume, readOnly bool) []*logv1.VolumeConfig {
	return []*logv1.VolumeConfig{{Volume: o, Disk: "data", ReadOnly: readOnly}}
}

func desiredList(list ...*logv1.DesiredVolume) []*logv1.DesiredVolume { return list }

// streamOf returns a function that yields the parts in order, and then io.EOF.
func streamOf(parts []*logv1.VolumeData) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		if len(parts) == 0 {
			return nil, io.EOF
		}
		p := parts[0]
		parts = parts[1:]
		return p, nil
	}
}

// A transfer creates an identical volume, in both formats. A truncated or modified transfer creates
// nothing.
func TestVolumeTransferIsAtomic(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	source := desiredVolume("1-1", 4, rawFormat)
	target := desiredVolume("1-2", 4, rawFormat)
	target.Written = true
	b.sendAction(vmm.Action{ID: 1 << 40, Verb: vmm.ReconcileVolumes, Volumes: desiredList(source, target), Revision: 3})
	b.awaitObserved("the volume", func(o vmm.Observed) bool { return len(o.Volumes.GetVolumes()) == 1 })
	f, err := os.OpenFile(b.h.volumes.DiskPath("1-1"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range []int64{0, 1 << 20, 4<<20 - 3} {
		if _, err := f.WriteAt([]byte("abc"), at); err != nil {
			t.Fatal(err)
		}
	}
	f.Close()
	var parts []*logv1.VolumeData
	if err := b.h.ReadDisk(context.Background(), "1-1", func(p *logv1.VolumeData) error {
		parts = append(parts, p)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if len(parts) > 10 {
		t.Errorf("%d parts of nearly nothing", len(parts))
	}
	refuses := func(what string, list []*logv1.VolumeData) {
		t.Helper()
		if _, err := b.h.WriteVolume(context.Background(), "1-2", streamOf(list)); err == nil || fileExists(filepath.Dir(b.h.volumes.DiskPath("1-2"))) {
			t.Fatalf("%s: %v", what, err)
		}
	}
	for n := range parts {
		refuses("cut off", parts[:n])
	}
	for n := range parts { // drop each part, and flip some of its bits
		refuses("a part is missing", append(append([]*logv1.VolumeData{}, parts[:n]...), parts[n+1:]...))
		whole, _ := proto.Marshal(parts[n])
		for bit := 0; bit < len(whole)*8; bit += 1 + len(whole)/50*8 {
			bad := bytes.Clone(whole)
			bad[bit/8] ^= 1 << (bit % 8)
			p := &logv1.VolumeData{}
			if proto.Unmarshal(bad, p) != nil || proto.Equal(p, parts[n]) || (n == 0 && isEquivalentHeader(p, parts[0])) {
				continue
			}
			list := append([]*logv1.VolumeData{}, parts...)
			list[n] = p
			refuses("a flipped bit", list)
		}
	}
	if _, err := b.h.WriteVolume(context.Background(), "1-2", streamOf(parts)); err != nil {
		t.Fatal(err)
	}
	was, _ := os.ReadFile(b.h.volumes.DiskPath("1-1"))
	is, err := os.ReadFile(b.h.volumes.DiskPath("1-2"))
	if err != nil || !bytes.Equal(was, is) {
		t.Fatal("the copy is another one", err)
	}
	_, refused := b.h.WriteVolume(context.Background(), "1-2", streamOf(parts))
	if !errors.Is(refused, storage.ErrTransfer) {
		t.Fatal("it is written twice:", refused)
	}
}

// isEquivalentHeader reports whether two headers have the same volume size and format. A larger byte
// count only adds zeros.
func isEquivalentHeader(p, was *logv1.VolumeData) bool {
	return p.GetHeader() != nil && p.GetHeader().SizeMib == was.GetHeader().SizeMib && max(p.GetHeader().Format, 1) == was.GetHeader().Format
}

func TestReadDiskRejectsRunningWriter(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	i := newInstance("1-1", 1)
	a := b.vm("1-1", "")
	o := desiredVolume("1-9", 1, rawFormat)
	a.Volumes = volumeMount(o, false)
	b.sendAction(vmm.Action{ID: 1 << 40, Verb: vmm.ReconcileVolumes, Volumes: desiredList(o), Revision: 3})
	b.awaitObserved("the volume", func(o vmm.Observed) bool { return len(o.Volumes.GetVolumes()) == 1 })
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	none := func(*logv1.VolumeData) error { return nil }
	if err := b.h.ReadDisk(context.Background(), "1-9", none); err == nil || !strings.Contains(err.Error(), "stop or pause the VM first") {
		t.Fatal(err)
	}
	b.must(vmm.Pause, i, nil)
	if err := b.h.ReadDisk(context.Background(), "1-9", none); err != nil {
		t.Fatal(err)
	}
	err := b.h.ReadDisk(context.Background(), "1-9", func(p *logv1.VolumeData) error {
		if p.GetHeader() != nil {
			b.must(vmm.Kill, i, nil)
		}
		return nil
	})
	if err == nil || !strings.Contains(err.Error(), "written during the transfer") {
		t.Fatal(err)
	}
}

// The record lists a VM's open volumes, so the next daemon keeps other VMs out.
func TestOpenVolumesSurviveDaemonRestart(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	i := newInstance("1-1", 1)
	a := b.vm("1-1", "")
	o := desiredVolume("1-9", 8, rawFormat)
	a.Volumes = volumeMount(o, false)
	b.sendAction(vmm.Action{ID: 1 << 40, Verb: vmm.ReconcileVolumes, Volumes: desiredList(o), Revision: 3})
	b.awaitObserved("the volume", func(o vmm.Observed) bool { return len(o.Volumes.GetVolumes()) == 1 })
	b.must(vmm.Start, i, a)
	b.reopenHost()
	if _, err := b.h.volumes.Acquire("other", volumeMount(o, true)); err == nil || !strings.Contains(err.Error(), "the VM 1-1 still uses") {
		t.Fatal(err)
	}
	b.must(vmm.Kill, i, nil)
	b.awaitExit(i, vocab.Killed)
	if _, err := b.h.volumes.Acquire("other", volumeMount(o, false)); err != nil {
		t.Fatal(err)
	}
}
