package storage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/testtier"
)

// revertScene is a VM with the own disk root and the named volume data. Both hold "saved" in a snapshot, and "later" now.
type revertScene struct {
	copyHost
	vm         *logv1.Assignment
	own, named *logv1.DesiredVolume
	snapshot   string
}

var testRestore = &logv1.RestoreFrom{Name: "nightly", Index: 7}

const wordOffset = 4096

func newRevertScene(t *testing.T, state string) *revertScene {
	s := &revertScene{
		copyHost: copyHost{t: t, state: state},
		own:      &logv1.DesiredVolume{Uid: "1-1", Name: "db.root.1-9", Owner: "1-9", Disk: "root", SizeMib: 2, Format: rawFormat},
		named:    &logv1.DesiredVolume{Uid: "1-2", Name: "data", SizeMib: 2, Format: rawFormat},
		snapshot: t.TempDir(),
	}
	s.vm = &logv1.Assignment{Uid: "1-9", Name: "db", Volumes: []*logv1.VolumeConfig{{Volume: s.own, Disk: "root"}, {Volume: s.named, Disk: "data"}}}
	s.restartDaemon()
	s.reconcile(s.own, s.named)
	s.own.Created = true
	s.named.Created = true

	s.writeAll("saved")
	s.check(s.SaveDisks(t.Context(), s.snapshot, VolumesOf(s.vm)))
	s.writeAll("later")
	return s
}

func (s *revertScene) restartDaemon() {
	s.copyHost = newCopyHost(s.t, s.state)
	snapshots := newSnapshots(Linux, s.state, s.state, s.log, nil)
	s.check(snapshots.recover())
	s.check(newOrphans(Linux, s.state, s.state, s.log, s.Volumes, snapshots).recover())
}

func (s *revertScene) writeAll(word string) {
	for _, m := range s.vm.Volumes {
		f, err := os.OpenFile(s.DiskPath(m.Volume.Uid), os.O_WRONLY, 0)
		s.check(err)
		_, err = f.WriteAt([]byte(word), wordOffset)
		s.check(errors.Join(err, f.Sync(), f.Close()))
	}
}

func (s *revertScene) wordIn(path string) string {
	s.t.Helper()
	content, err := os.ReadFile(path)
	s.check(err)
	word, _, _ := strings.Cut(string(content[min(wordOffset, len(content)):]), "\x00")
	return word
}

// wantAll checks the content of all volumes, and that a guest can open them.
func (s *revertScene) wantAll(word string) {
	s.t.Helper()
	for _, m := range s.vm.Volumes {
		if got := s.wordIn(s.DiskPath(m.Volume.Uid)); got != word {
			s.t.Errorf("%s holds %q, want %q", m.Disk, got, word)
		}
	}
	_, err := s.Acquire(s.vm.Uid, s.vm.Volumes)
	s.check(err)
	s.Release(s.vm.Uid)
}

// wantOrphans checks the orphaned disks, each given as DISK=CONTENT, and returns them.
func (s *revertScene) wantOrphans(want ...string) []*logv1.OrphanedDisk {
	s.t.Helper()
	list, err := s.orphans.List()
	s.check(err)

	var got []string
	for _, d := range list {
		got = append(got, d.Disk+"="+s.wordIn(d.Path))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Fatalf("the orphaned disks are %q, want %q", got, want)
	}
	return list
}

func (s *revertScene) revert() error { return s.Revert(s.t.Context(), s.vm, testRestore, s.snapshot) }
func (s *revertScene) commit()       { s.check(s.CommitRevert(s.vm.Uid, testRestore.Index, VolumesOf(s.vm))) }
func (s *revertScene) settle()       { s.check(s.SettleRevert(s.vm.Uid)) }

func (s *revertScene) revertCompletely() {
	s.t.Helper()
	s.check(s.revert())
	s.commit()
	s.settle()
}

// replicate gives all volumes a mirror.
func (s *revertScene) replicate(mirror *logv1.CopyPeer) {
	for _, m := range s.vm.Volumes {
		m.Volume.Format = rawFormat
		m.Volume.Replication = &logv1.DesiredReplication{Version: s.revision, Writer: true, Peers: []*logv1.CopyPeer{mirror}}
	}
	s.reconcile(s.own, s.named)
}

func TestRevertMovesOwnDiskToTrash(t *testing.T) {
	s := newRevertScene(t, t.TempDir())
	s.revertCompletely()

	disks, err := s.orphans.ListWithTrash()
	s.check(err)
	disks = slices.DeleteFunc(disks, func(d *logv1.OrphanedDisk) bool { return !d.Deleted })
	if len(disks) != 1 || disks[0].Disk != s.own.Disk || s.wordIn(disks[0].Path) != "later" {
		t.Errorf("the trash has %v, want the replaced data of the own disk", disks)
	}
}

func TestRevertOrphansOnlyNamedVolumesAndKeepsTheirSize(t *testing.T) {
	s := newRevertScene(t, t.TempDir())
	s.named.SizeMib = 5
	s.reconcile(s.own, s.named)
	s.revertCompletely()

	s.wantAll("saved")
	if orphan := s.wantOrphans("data=later")[0]; orphan.Format != rawFormat || orphan.SizeMib != 5 {
		t.Errorf("the orphaned disk is %v", orphan)
	}
	if report, err := s.inspect(s.named.Uid); report.GetSizeMib() != 5 {
		t.Errorf("the volume is %v (%v), want 5 MiB", report, err)
	}
}

func TestLastRevertRemovesTheDirectoryOfReverts(t *testing.T) {
	s := newRevertScene(t, t.TempDir())
	other := s.stageDir("other", stagePrepared)
	s.check(os.MkdirAll(other, 0o700))

	s.revertCompletely()
	if !fileExists(other) {
		t.Fatal("the revert of another VM is gone")
	}

	s.check(s.SettleRevert("other"))
	if fileExists(s.RevertsDir()) {
		t.Error("the empty directory is left over")
	}
}

func TestInterruptedRevertCoversAllVolumesOrNone(t *testing.T) {
	// Each case begins with an applied revert, and leaves the files of one moment.
	in := func(s *revertScene, stage, name string) string {
		return filepath.Join(s.stageDir(s.vm.Uid, stage), name)
	}
	cases := []struct {
		name    string
		crash   func(s *revertScene)
		want    string
		orphans []string
	}{
		{"between the two renames of a volume", func(s *revertScene) {
			s.check(os.Rename(s.DiskPath("1-2"), in(s, stageApplied, "1-2.next")))
		}, "later", nil},
		{"between two volumes", func(s *revertScene) {
			s.check(os.Rename(s.DiskPath("1-2"), in(s, stageApplied, "1-2.next")))
			s.check(os.Rename(in(s, stageApplied, "1-2.before"), s.DiskPath("1-2")))
		}, "later", nil},
		{"after the start has grown a volume", func(s *revertScene) {
			s.named.SizeMib = 5
			s.reconcile(s.own, s.named)
		}, "later", nil},
		{"while it is undone", func(s *revertScene) {
			s.check(os.Rename(in(s, stageApplied, ""), in(s, stageUndone, "")))
			s.check(os.Rename(in(s, stageUndone, "1-1.before"), s.DiskPath("1-1")))
		}, "later", nil},
		{"while it is committed", func(s *revertScene) {
			s.check(s.CommitRevert(s.vm.Uid, testRestore.Index, VolumesOf(s.vm)[:1]))
		}, "saved", []string{"data=later"}},
		{"after the guest has written", func(s *revertScene) {
			s.commit()
			s.writeAll("newest")
		}, "newest", []string{"data=later"}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			s := newRevertScene(t, t.TempDir())
			s.check(s.revert())
			c.crash(s)
			s.restartDaemon()
			s.settle()

			s.wantAll(c.want)
			s.wantOrphans(c.orphans...)
			isDone, err := s.IsReverted(s.vm.Uid, testRestore.Index, VolumesOf(s.vm))
			if err != nil || isDone == (c.want == "later") {
				t.Errorf("the revert counts as done: %t (%v)", isDone, err)
			}
		})
	}
}

func TestRefusedRevertChangesNoVolume(t *testing.T) {
	obstacles := map[string]func(s *revertScene){
		"another VM still uses it": func(s *revertScene) {
			_, err := s.Acquire("reader", volumeMount(s.named, true))
			s.check(err)
		},
		"does not contain the disk data": func(s *revertScene) { s.check(os.Remove(DiskPath(s.snapshot, "data"))) },
	}
	for want, arrange := range obstacles {
		t.Run(want, func(t *testing.T) {
			s := newRevertScene(t, t.TempDir())
			arrange(s)
			if err := s.revert(); err == nil || !strings.Contains(err.Error(), want) {
				t.Fatalf("got %v", err)
			}

			s.settle()
			s.Release("reader")
			s.wantAll("later")
		})
	}
}

func TestRevertReplacesLostFiles(t *testing.T) {
	s := newRevertScene(t, t.TempDir())
	s.check(os.RemoveAll(s.dirOf(s.own.Uid)))
	s.check(os.Truncate(s.DiskPath(s.named.Uid), 1<<20))

	// A failed start must not hide the losses.
	s.check(s.revert())
	s.settle()
	if fileExists(s.DiskPath(s.own.Uid)) {
		t.Error("the missing disk has a file")
	}
	if err := s.CheckSize(s.named.Uid); !errors.Is(err, ErrShrunk) {
		t.Errorf("the shrunk volume has the error %v", err)
	}

	s.revertCompletely()
	s.wantAll("saved")
	s.wantOrphans("data=later")
}

func TestRevertWaitsForMirrors(t *testing.T) {
	mirrors := map[string]*logv1.CopyPeer{"in sync": {InSync: true, Retiring: true}, "catching up": {}}
	for name, mirror := range mirrors {
		s := newRevertScene(t, t.TempDir())
		s.replicate(mirror)
		if _, err := s.reserveAlone(s.vm.Volumes); !errors.Is(err, errMirrorsInSync) {
			t.Errorf("beside a mirror that is %s: %v", name, err)
		}
	}
}

func TestFailingRevertOfCopiesOrphansEachFileOnce(t *testing.T) {
	s := newRevertScene(t, t.TempDir())
	s.replicate(&logv1.CopyPeer{Retiring: true})
	for range 3 {
		s.check(s.revert())
		s.settle()
	}

	s.wantAll("saved")
	s.wantOrphans("data=later", "root=later")
	if label, err := blockserver.ReadLabel(vfs.OS, s.dirOf(s.own.Uid)); len(label.GetLog().GetBitmap()) == 0 {
		t.Errorf("the label %v (%v) does not make the next replication session compare the file", label, err)
	}
}

func TestCloneGetsNewVolumes(t *testing.T) {
	s := newRevertScene(t, t.TempDir())
	twin := *s
	twin.vm = proto.CloneOf(s.vm)
	for _, m := range twin.vm.Volumes {
		m.Volume.Uid += "0"
		m.Volume.Written = true
		m.Volume.Created = false
	}

	twin.revertCompletely()
	twin.wantAll("saved")
	s.wantAll("later")
}

func TestRestoredVolumeSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	s := newRevertScene(t, disk.Dir)
	cutPower := func() {
		powerCycle(disk)
		s.restartDaemon()
		s.settle()
	}

	s.check(s.revert())
	cutPower()
	s.wantAll("later")

	s.check(s.revert())
	s.commit()
	cutPower()
	s.wantAll("saved")
	s.wantOrphans("data=later")
}
