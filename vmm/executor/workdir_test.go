package executor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/storage"
)

// markingRunner is a flake VM whose runner adds the number of each start to the text in its image, and exits.
type markingRunner struct {
	*bench
	attempt uint32
}

func newMarkingRunner(t *testing.T, preStart, image string) *markingRunner {
	b, fake := nixBench(t)
	fake.script = map[string]string{"microvm-run": fmt.Sprintf(`%s
if [ ! -e '%[2]s' ]; then
  truncate -s 1M '%[2]s'
fi
printf %%s "$(tr -d '\0' <'%[2]s')$BLIXARD_ATTEMPT" 1<>'%[2]s'`, preStart, image)}
	return &markingRunner{bench: b}
}

// flakeWith returns an assignment with its volumes. Without a configuration, the flake is a package.
func flakeWith(config *blixardv1.MicrovmConfig) *logv1.Assignment {
	a := flakeVM("1-1", 1)
	a.Spec.GetFlake().Config = config
	return withOwnVolumes(a)
}

func listedImage() *blixardv1.MicrovmConfig {
	return &blixardv1.MicrovmConfig{Volumes: []*blixardv1.MicrovmVolume{{Image: "var.img", SizeBytes: 1 << 20}}}
}

func (r *markingRunner) run(a *logv1.Assignment) (vmm.Done, error) {
	r.attempt++
	i := newInstance("1-1", r.attempt)
	r.buildRunner(i, a)
	done, err := r.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a})
	if err == nil {
		r.awaitDown(i)
	}
	return done, err
}

// wantMarks runs the VM, and compares the text in a file afterwards.
func (r *markingRunner) wantMarks(a *logv1.Assignment, file, want string) {
	r.t.Helper()
	if _, err := r.run(a); err != nil {
		r.t.Fatal(err)
	}
	content, err := os.ReadFile(file)
	if got := strings.Trim(string(content), "\x00"); got != want {
		r.t.Fatalf("%s has the marks %q, want %q (%v)", file, got, want, err)
	}
}

func (r *markingRunner) wantRefusal(a *logv1.Assignment, phrase string) vmm.Done {
	r.t.Helper()
	done, err := r.run(a)
	if err == nil || !strings.Contains(err.Error(), phrase) {
		r.t.Fatalf("the start has ended with %v, want %q", err, phrase)
	}
	return done
}

func (r *markingRunner) workFile(name string) string {
	return filepath.Join(r.h.paths.stateOf("1-1"), "vm", name)
}

func TestImageIsLinkedOnlyWhileItsRunnerLives(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), "1")
	if fileExists(r.workFile("var.img")) {
		t.Fatal("the link is left")
	}

	// A file that a user puts there is neither used nor deleted.
	if err := os.WriteFile(r.workFile("var.img"), []byte("stray"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), "12")
	orphans, _ := filepath.Glob(filepath.Join(r.cfg.StateDir, "*", "*", "orphan.json"))
	if len(orphans) != 1 {
		t.Errorf("the orphaned disks are %q", orphans)
	}
}

func TestVolumeFollowsTheImageThatItsRunnerReplaces(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, `[ $BLIXARD_ATTEMPT != 2 ] || rm var.img`, "var.img")
	for _, marks := range []string{"1", "2", "23"} {
		r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), marks)
	}

	disks, err := r.h.ListOrphansWithTrash()
	if err != nil || len(disks) != 1 || disks[0].ExpireTime == nil {
		t.Errorf("the trash should have the replaced image, and the host lists %v (%v)", disks, err)
	}
}

func TestImageLeavesTheDirectoryAndIsNeverReplacedByAnEmptyOne(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	inDirectory := r.ownDisk("1-1", bootspec.DirectoryDisk) + "/var.img"
	asPackage := flakeWith(nil)
	listed := flakeWith(listedImage())
	r.wantMarks(asPackage, inDirectory, "1")

	listed.Volumes[0].Directory = &logv1.DesiredVolume{Uid: "elsewhere", Created: true}
	r.wantRefusal(listed, "is not on this host")

	listed.Volumes[0].Directory = asPackage.Volumes[0].Volume
	r.wantMarks(listed, r.ownDisk("1-1", "var.img"), "13")
	if fileExists(inDirectory) {
		t.Error("the directory still has the image")
	}

	r.reconcileVolumes(100, listed.Volumes[0].Volume)
	applied := make(chan struct{})
	r.h.volumeQueue.push(func() { close(applied) })
	<-applied
	r.wantRefusal(asPackage, "would start with an empty one")
}

func TestNewDirectoryVolumeGetsTheFilesOfTheRunner(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, `printf $BLIXARD_ATTEMPT >>state`, "var.img")
	config := listedImage()
	r.wantMarks(flakeWith(config), r.workFile("state"), "1")

	config.OtherStorage = []string{"mail"}
	r.wantMarks(flakeWith(config), r.ownDisk("1-1", bootspec.DirectoryDisk)+"/state", "12")
	r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), "123")
}

func TestShrunkImageInTheDirectoryIsNotUsedOrMoved(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	a := flakeWith(nil)
	r.wantMarks(a, r.workFile("var.img"), "1")
	resizeFile(t, r.workFile("var.img"), 100)
	r.wantRefusal(a, "smaller than it was")

	a.Migration = &logv1.MigrationTask{Id: 7, Offline: true}
	wantShrunkError(t, "an offline move", r.doVerb(vmm.Send, newInstance("1-1", 1), a))
}

func TestMissingImageOfTheHostIsNoticedWithoutTheRecordOfTheVM(t *testing.T) {
	t.Parallel()
	image := filepath.Join(t.TempDir(), "db.img")
	r := newMarkingRunner(t, "", image)
	r.cfg.AllowPaths = []string{filepath.Dir(image)}
	r.reopenHost()
	a := flakeWith(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: image, Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}}})
	r.wantMarks(a, image, "1")

	r.must(vmm.Remove, newInstance("1-1", 1), a) // as after a restore of the cluster
	if err := os.Remove(image); err != nil {
		t.Fatal(err)
	}
	list := filepath.Join(r.cfg.StateDir, "paths", "1-1.json")
	if done := r.wantRefusal(a, "or delete "+list); len(done.Missing) == 0 {
		t.Error("the start does not report a missing disk")
	}

	if err := os.Remove(list); err != nil {
		t.Fatal(err)
	}
	r.wantMarks(a, image, "3")
}

func TestVolumeDoesNotFollowALargerImage(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, `[ $BLIXARD_ATTEMPT != 2 ] || { rm var.img; truncate -s 2M var.img; }`, "var.img")
	for _, marks := range []string{"1", "1", "13"} {
		r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), marks)
	}
	if orphans, err := r.h.ListOrphans(); len(orphans) != 1 {
		t.Errorf("the orphaned disks are %v (%v)", orphans, err)
	}
}

func TestImageIsUnlinkedAfterAnotherHasFailed(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	a := flakeWith(listedImage())
	disk := r.ownDisk("1-1", "var.img")
	r.wantMarks(a, disk, "1")

	v := r.h.newVM("2-2")
	link := filepath.Join(v.paths.WorkDir(), "var.img")
	if err := errors.Join(os.MkdirAll(v.paths.WorkDir(), 0o700), os.Link(disk, link)); err != nil {
		t.Fatal(err)
	}
	tooLong := strings.Repeat("x", 300)
	v.rec = &record{
		Volumes: append([]storage.OpenVolume{{Volume: "9-9", Disk: tooLong}}, storage.VolumesOf(a)...),
		Links:   map[string]uint64{tooLong: 1, "var.img": 0},
	}

	if err := v.unlinkImages(); err == nil {
		t.Error("the failure is not reported")
	}
	if fileExists(link) || len(v.rec.Links) != 1 {
		t.Errorf("the second link is left, or the first is forgotten: %v", v.rec.Links)
	}
}

func TestRunnerDoesNotFollowALinkOutOfItsDirectory(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "mkdir -p sub", "sub/var.img")
	image := r.workFile("sub/var.img")
	r.wantMarks(flakeWith(nil), image, "1")

	outside := filepath.Join(t.TempDir(), "var.img")
	if err := errors.Join(os.Rename(image, outside), os.Symlink(outside, image)); err != nil {
		t.Fatal(err)
	}
	r.wantRefusal(flakeWith(nil), "leaves the directory")
}

func TestPackageWithAnImageOfTheHostIsRefused(t *testing.T) {
	t.Parallel()
	image := filepath.Join(t.TempDir(), "var.img")
	_, err := newMarkingRunner(t, "", image).run(flakeWith(nil))
	if err == nil || !strings.Contains(err.Error(), "which the spec does not show") || fileExists(image) {
		t.Errorf("the start has ended with %v; the image exists: %t", err, fileExists(image))
	}
}

func TestBackupRefusesTheDataOfALaterVersion(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	a := flakeWith(listedImage())
	a.SpecGeneration = 2
	if _, err := r.run(a); err != nil {
		t.Fatal(err)
	}

	// The instance has ended, and could as well have been a container.
	v := r.h.findVM(a.Uid)
	if err := v.q.call(t.Context(), ErrNotRunning, func() error { v.rec.Nix = nil; return nil }); err != nil {
		t.Fatal(err)
	}
	for saved, isRefused := range map[uint32]bool{1: true, 2: false} {
		req := captureOf(a.Volumes[0].Volume.Uid)
		req.VmUid = a.Uid
		req.SpecGeneration = saved
		if _, err := r.h.backupSource(t.Context(), req); (err != nil) != isRefused {
			t.Errorf("a backup of generation %d has the error %v", saved, err)
		}
	}
}
