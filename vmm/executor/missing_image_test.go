package executor

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
)

func TestImageThatVanishesFromTheDirectoryIsNotCreatedAgain(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	r.wantMarks(flakeWith(nil), r.workFile("var.img"), "1")
	if err := os.Remove(r.workFile("var.img")); err != nil {
		t.Fatal(err)
	}
	r.wantRefusal(flakeWith(nil), "the file is missing")
}

func TestRunnerMayDeleteItsImageInTheDirectory(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, `rm -f var.img; [ $BLIXARD_ATTEMPT != 2 ] || exit 0`, "var.img")
	for _, marks := range []string{"1", "", "3", "4"} {
		r.wantMarks(flakeWith(nil), r.workFile("var.img"), marks)
	}
}

func TestTakeOverRequiresEachImageOfTheFlake(t *testing.T) {
	for name, config := range map[string]*blixardv1.MicrovmConfig{"a volume": listedImage(), "in the directory": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newMarkingRunner(t, "", "var.img")
			a := flakeWith(config)
			a.Runner = &logv1.Runner{StorePath: r.buildRunner(newInstance("1-1", 1), a)}

			err := r.h.newVM("1-1").splitIntoVolumes(t.Context(), a, t.TempDir())
			if err == nil || !strings.Contains(err.Error(), "var.img is missing") {
				t.Errorf("the take-over of an empty directory has ended with %v", err)
			}
		})
	}
}

func TestDamagedImageDoesNotBecomeABlankVolume(t *testing.T) {
	for refusal, damage := range map[string]func(path string) error{
		"the file is missing": os.Remove,
		"smaller than it was": func(path string) error { return os.Truncate(path, 0) },
	} {
		t.Run(refusal, func(t *testing.T) {
			t.Parallel()
			r := newMarkingRunner(t, "", "var.img")
			asPackage := flakeWith(nil)
			listed := flakeWith(listedImage())
			listed.Volumes[0].Directory = asPackage.Volumes[0].Volume
			image := r.workFile("var.img")
			r.wantMarks(asPackage, image, "1")

			content, err := os.ReadFile(image)
			if err := errors.Join(err, damage(image)); err != nil {
				t.Fatal(err)
			}
			r.wantRefusal(listed, refusal)

			if err := os.WriteFile(image, content, 0o600); err != nil {
				t.Fatal(err)
			}
			r.wantMarks(listed, r.ownDisk("1-1", "var.img"), "13")

			// The image has left the directory without a loss, so a user can give its volume up.
			listed.Volumes[0].Volume.Uid = "9-9"
			r.wantMarks(listed, r.h.volumes.DiskPath("9-9"), "4")
		})
	}
}

// A host to which a VM fails over has never seen its files, just as the first host.
func TestSharedPathMustBeMountedAndHaveTheImage(t *testing.T) {
	t.Parallel()
	shared := t.TempDir()
	image := filepath.Join(shared, "db.img")
	r := newMarkingRunner(t, "", image)
	r.cfg.SharedPaths = []string{shared}
	r.cfg.AllowPaths = []string{shared}
	r.reopenHost()
	a := flakeWith(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: image, Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}}})
	create := func(name string) {
		if err := os.WriteFile(filepath.Join(shared, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	create("left-below-the-mount-point")
	r.wantRefusal(a, "may not be mounted")
	create(".blixard-shared")
	r.wantRefusal(a, "db.img is missing")
	create("db.img")
	r.wantMarks(a, image, "3")
}

func TestImageVMDoesNotShareABareMountPoint(t *testing.T) {
	t.Parallel()
	shared := t.TempDir()
	b := newBench(t, func(c *Config) { c.SharedPaths = []string{shared} })
	spec := &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{}},
		Shares: []*blixardv1.Share{{Tag: "data", Source: shared}},
	}

	err := b.h.newVM("1-1").claimDisks(vmm.Action{Assignment: &logv1.Assignment{Spec: spec}}, &record{})
	if err == nil || !strings.Contains(err.Error(), "may not be mounted") {
		t.Errorf("the check has ended with %v", err)
	}
	if _, isLoss := errors.AsType[*missingDisks](err); isLoss {
		t.Error("the host reports a missing disk, so the cluster tries no host that has mounted the path")
	}
}

func TestUnreadableSharedPathIsNotReportedAsMissing(t *testing.T) {
	t.Parallel()
	shared := t.TempDir()
	loop := filepath.Join(shared, "loop") // unlike permissions, a loop of links also stops root
	if err := errors.Join(os.WriteFile(filepath.Join(shared, sharedMarker), nil, 0o600), os.Symlink(loop, loop)); err != nil {
		t.Fatal(err)
	}
	b := newBench(t, func(c *Config) { c.SharedPaths = []string{shared} })

	share := &blixardv1.Share{Source: filepath.Join(loop, "data")}
	assignment := &logv1.Assignment{Spec: &blixardv1.VMSpec{Shares: []*blixardv1.Share{share}}}
	if err := b.h.checkPathsExist(assignment, nil); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("the check has ended with %v, want the error of the file system", err)
	}

	share.User = "1000"
	if err := b.h.checkPathsExist(assignment, nil); err != nil {
		t.Errorf("a user's share is refused because the daemon can't read it: %v", err)
	}
}
