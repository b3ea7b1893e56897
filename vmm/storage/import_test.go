package storage

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/artifact"
	"github.com/blixard/blixard/vmm/storage/diskimage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

// imageContent is the disk in testdata/compressed.qcow2, which qemu-img convert -c made.
func imageContent() []byte {
	b := make([]byte, 8<<20)
	for i := range 8 {
		line := fmt.Appendf(nil, "block %d of the image\n", i)
		copy(b[i<<20+12345:], bytes.Repeat(line, 2000))
	}
	return b
}

func TestMakeDiskConvertsQcow2(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	image, err := os.ReadFile("testdata/compressed.qcow2")
	if err != nil {
		t.Fatal(err)
	}
	source := putArtifact(t, store, image)
	s := newVolumeFixture(t, t.TempDir())
	if err := s.openDisk(store, &blixardv1.Disk{Name: "root", Source: source, SizeBytes: 10 << 20}); err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(s.DiskPath("root"))
	if err != nil {
		t.Fatal(err)
	}
	if want := append(imageContent(), make([]byte, 2<<20)...); !bytes.Equal(got, want) {
		t.Errorf("the disk has %d bytes and another content than the image's %d", len(got), len(want))
	}
	if err := s.openDisk(store, &blixardv1.Disk{Name: "small", Source: source, SizeBytes: 7 << 20}); !errors.Is(err, diskimage.ErrRefused) {
		t.Errorf("a disk smaller than its image: %v", err)
	}

	// A qcow2 header that a guest writes to its raw disk is not interpreted.
	head := bytes.Clone(image[:512])
	head[15] = 100 // the offset of a backing file
	f, err := os.OpenFile(s.DiskPath("root"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write(head); err != nil {
		t.Fatal(err)
	}
	f.Close()
	if err := s.openDisk(store, &blixardv1.Disk{Name: "root", Source: source, SizeBytes: 12 << 20}); err != nil {
		t.Fatal(err)
	}
	if again, _ := os.ReadFile(s.DiskPath("root")); len(again) != 12<<20 || !bytes.Equal(again[:512], head) {
		t.Error("the disk was changed")
	}
}

func TestMakeDiskRejectsDamagedQcow2(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	good, err := os.ReadFile("testdata/compressed.qcow2")
	if err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func([]byte) []byte{
		"cut short":        func(b []byte) []byte { return b[:len(b)/2] },
		"only a header":    func(b []byte) []byte { return b[:200] },
		"backing file":     func(b []byte) []byte { b[14] = 1; return b },
		"L1 table outside": func(b []byte) []byte { b[41] = 1; return b },
		"no L1 table":      func(b []byte) []byte { copy(b[36:48], make([]byte, 12)); return b },
		"another cluster":  func(b []byte) []byte { b[23] = 9; return b },
	} {
		s := newVolumeFixture(t, t.TempDir())
		err := s.openDisk(store, &blixardv1.Disk{Name: "root", Source: putArtifact(t, store, change(bytes.Clone(good))), SizeBytes: 8 << 20})
		if err == nil {
			t.Errorf("%s: a disk was made", name)
		}
		t.Logf("%s: %v", name, err)
		if left, _ := filepath.Glob(filepath.Join(s.Dir(), "*")); len(left) > 0 {
			t.Errorf("%s: left %v", name, left)
		}
	}
}

func newStore(t *testing.T) *artifact.Store {
	store, err := artifact.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return store
}

func putArtifact(t *testing.T, store *artifact.Store, data []byte) *blixardv1.ImageRef {
	t.Helper()
	sum := sha256.Sum256(data)
	a := &blixardv1.ImageRef{Digest: hex.EncodeToString(sum[:]), SizeBytes: uint64(len(data))}
	if err := store.Put(context.Background(), bytes.NewReader(data), a.Digest, a.SizeBytes); err != nil {
		t.Fatal(err)
	}
	return a
}

// openDisk does what a start and an exit do with a writable disk. The uid of its volume is its name.
func (s *volumeFixture) openDisk(store *artifact.Store, d *blixardv1.Disk) error {
	desired := desiredVolume(d.Name, d.SizeMiB(), rawFormat)
	if err := s.Create(desired, FillDisk(s.t.Context(), store, d)); err != nil {
		return err
	}

	defer s.Release("vm")
	_, err := s.Acquire("vm", volumeMount(desired, false))
	return err
}

func TestUploadedQcow2BecomesSparseRawVolume(t *testing.T) {
	image, err := os.Open("testdata/compressed.qcow2")
	mustSucceed(t, err)
	defer image.Close()
	var stream bytes.Buffer
	send := partWriter(&stream)
	header := &logv1.VolumeHeader{Format: qcow2Format, SizeMib: 8, Bytes: uint64(fileSize(image.Name()))}
	sum, err := sendContent(t.Context(), Sparse(image), header, send)
	mustSucceed(t, err)
	mustSucceed(t, send(sum.endMessage()))

	volumes := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 8, rawFormat)
	desired.Written = true
	volumes.SetDesired(desiredList(desired), 1)
	mustSucceed(t, volumes.Receive(t.Context(), desired.Uid, nil, partReader(bufio.NewReader(&stream)), nil))

	path := volumes.DiskPath(desired.Uid)
	content, err := os.ReadFile(path)
	mustSucceed(t, err)
	if !bytes.Equal(content, imageContent()) || hostfs.Usage(vfs.OS, path) >= 8<<20 {
		t.Errorf("the volume is not the sparse disk of the image: it has %d bytes, and uses %d", len(content), hostfs.Usage(vfs.OS, path))
	}
}

func TestQcow2IsConvertedInAnotherProcess(t *testing.T) {
	image, err := os.Open("testdata/compressed.qcow2")
	mustSucceed(t, err)
	defer image.Close()
	raw, err := os.Create(filepath.Join(t.TempDir(), "raw"))
	mustSucceed(t, err)
	defer raw.Close()

	allocated := testtier.AllocatedBytes(func() {
		mustSucceed(t, unpackQcow2(t.Context(), image, raw, 8<<20, func(int64) error { return nil }))
	})
	if allocated >= pieceBytes {
		t.Errorf("this process has allocated %d bytes", allocated)
	}
}
