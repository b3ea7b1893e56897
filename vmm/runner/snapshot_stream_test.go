package runner

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// writeFakeSnapshot creates a snapshot with dummy data and a manifest that is compatible with this
// host.
func (b *bench) writeFakeSnapshot(t *testing.T, uid string, change func(*storage.Manifest)) {
	t.Helper()
	dir := b.h.snapshots.Dir(uid)
	if err := os.MkdirAll(filepath.Join(dir, storage.DisksDir), 0o700); err != nil {
		t.Fatal(err)
	}
	disk := make([]byte, 1<<20)
	copy(disk[300<<10:], "what the disk holds")
	for name, data := range map[string][]byte{storage.MemoryFile: []byte(strings.Repeat("memory ", 50_000)), storage.DisksDir + "/data.raw": disk} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const k = blixardv1.Hypervisor_HYPERVISOR_QEMU
	d, err := b.h.hypervisorDriver(k)
	if err != nil {
		t.Skip(err)
	}
	m := &storage.Manifest{Instance: shim.Instance{UID: "1-1", Attempt: 1}, Hypervisor: k, Version: b.h.installed(k).version, Machine: d.(driver.Restorer).MachineName(&blixardv1.VMSpec{}), TSC: d.(driver.TSCReporter).TSCFrequency()}
	change(m)
	if err := m.Seal(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
}

func (b *bench) partsOf(t *testing.T, uid string) (parts []*logv1.VolumeData) {
	t.Helper()
	if err := b.h.ReadSnapshot(t.Context(), uid, func(p *logv1.VolumeData) error {
		parts = append(parts, p)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return parts
}

// A truncated, modified or overlong transfer leaves no files.
func TestSnapshotTransferIsAtomic(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	r.writeFakeSnapshot(t, "1-50", func(*storage.Manifest) {})
	parts := r.partsOf(t, "1-50")
	refuses := func(what string, list []*logv1.VolumeData) {
		t.Helper()
		if image, err := r.h.WriteSnapshot(t.Context(), "1-51", streamOf(list)); err == nil {
			t.Fatalf("%s: %v", what, image)
		}
		for _, dir := range []string{r.h.snapshots.Dir("1-51"), r.h.snapshots.Dir("1-51") + ".new"} {
			if _, err := os.Lstat(dir); err == nil {
				t.Fatalf("%s leaves %s", what, dir)
			}
		}
	}
	for n := range parts {
		refuses("cut off", parts[:n])
		refuses("a part is missing", append(slices.Clone(parts[:n]), parts[n+1:]...))
		whole, _ := proto.Marshal(parts[n])
		for bit := 0; bit < len(whole)*8; bit += 1 + len(whole)/10*8 {
			bad := bytes.Clone(whole)
			bad[bit/8] ^= 1 << (bit % 8)
			p := &logv1.VolumeData{}
			was := parts[n].GetHeader()
			if proto.Unmarshal(bad, p) != nil || proto.Equal(p, parts[n]) || (was != nil && p.GetHeader().GetName() == was.Name && p.GetHeader().GetBytes() == was.Bytes) {
				continue // this bit has no effect
			}
			list := slices.Clone(parts)
			list[n] = p
			refuses("a flipped bit", list)
		}
	}
	refuses("more than that", append(slices.Clone(parts), parts[len(parts)-1]))
	image, err := r.h.WriteSnapshot(t.Context(), "1-51", streamOf(parts))
	if err != nil {
		t.Fatal(err)
	}
	m, was, err := storage.ReadManifest(r.h.snapshots.Dir("1-50"))
	if err != nil || image.Sha256 != was.Sha256 {
		t.Fatal(image, was, err)
	}
	if err := m.Verify(t.Context(), r.h.snapshots.Dir("1-51")); err != nil {
		t.Fatal(err)
	}
	if _, err := r.h.WriteSnapshot(t.Context(), "1-51", streamOf(parts)); err == nil || !strings.Contains(err.Error(), "exists already") {
		t.Fatal(err)
	}
}

// An incompatible snapshot is rejected right after its manifest. A full disk leaves no partial
// snapshot.
func TestWriteSnapshotRejectsMismatchAndFullDisk(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	for word, change := range map[string]func(*storage.Manifest){
		"by 0.9 on ":   func(m *storage.Manifest) { m.Version = "0.9" },
		"on another, ": func(m *storage.Manifest) { m.Machine = "another" },
		"its clock":    func(m *storage.Manifest) { m.TSC = "tsc=5" },
	} {
		r.writeFakeSnapshot(t, "1-50", change)
		if d, _ := r.h.hypervisorDriver(blixardv1.Hypervisor_HYPERVISOR_QEMU); word == "its clock" && d.(driver.TSCReporter).TSCFrequency() == "" {
			continue // under KVM, the TSC frequency is irrelevant
		}
		parts := r.partsOf(t, "1-50")
		seen := 0
		next := streamOf(parts)
		_, err := r.h.WriteSnapshot(t.Context(), "1-51", func() (*logv1.VolumeData, error) {
			seen++
			return next()
		})
		if err == nil || !strings.Contains(err.Error(), word) || seen > 3 {
			t.Errorf("after %d parts: %v, want %q", seen, err, word)
		}
		os.RemoveAll(r.h.snapshots.Dir("1-50"))
	}

	small := t.TempDir()
	if err := unix.Mount("none", small, "tmpfs", 0, "size=24m"); err != nil {
		t.Skip("no tmpfs can be mounted here (needs root)")
	}
	t.Cleanup(func() { unix.Unmount(small, unix.MNT_DETACH) })
	r.writeFakeSnapshot(t, "1-50", func(*storage.Manifest) {})
	parts := r.partsOf(t, "1-50")
	r.h.Close()
	r.cfg.StateDir = small
	r.openHost()
	left := func() {
		t.Helper()
		if all, _ := filepath.Glob(filepath.Join(r.h.snapshots.Dir(""), "*")); len(all) > 0 {
			t.Errorf("left %v", all)
		}
	}
	// The disk fills up just before the last parts.
	n := 0
	next := streamOf(parts)
	filler := filepath.Join(small, "filler")
	_, err := r.h.WriteSnapshot(t.Context(), "1-51", func() (*logv1.VolumeData, error) {
		n++
		if n == len(parts)-2 {
			f, err := os.Create(filler)
			if err == nil {
				_, _ = io.Copy(f, zeros{})
				f.Close()
			}
		}
		return next()
	})
	if err == nil || !strings.Contains(err.Error(), "not enough disk space") {
		t.Errorf("half-way: %v", err)
	}
	left()
	_, err = r.h.WriteSnapshot(t.Context(), "1-51", streamOf(parts))
	if err == nil || !strings.Contains(err.Error(), "not enough disk space") {
		t.Errorf("from the beginning: %v", err)
	}
	left()
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	if _, err := r.h.WriteSnapshot(t.Context(), "1-51", streamOf(parts)); err != nil {
		t.Errorf("with room again: %v", err)
	}
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { return len(b), nil }
