package executor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/location"
	"github.com/blixard/blixard/vmm/testtier"
)

// dataset is an ext4 file system with the file db/mail. Its mount point has an empty db, as systemd-tmpfiles leaves it.
type dataset struct {
	t               *testing.T
	disk, point, db string
	unmount         func()
}

func mountDataset(t *testing.T) *dataset {
	root := t.TempDir()
	d := &dataset{t: t, disk: root + "/disk", point: root + "/tank", db: root + "/tank/db"}
	testtier.MountSmall(t, "ext4", d.disk)
	if err := durable.WriteFileWithParents(d.disk+"/db/mail", []byte("old mail"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(d.db, 0o755); err != nil {
		t.Fatal(err)
	}
	d.mount()
	return d
}

func (d *dataset) mount() { d.unmount = testtier.Bind(d.t, d.disk, d.point) }

func (d *dataset) allow(c *Config) { c.AllowPaths = []string{filepath.Dir(d.point)} }

// sharingRunner returns a runner with a 9p share of a source, and its assignment.
func (d *dataset) sharingRunner(source string) (*markingRunner, *logv1.Assignment) {
	r := newMarkingRunner(d.t, fmt.Sprintf("# local,id=fs0,path=%s,mount_tag=db ", source), "var.img")
	d.allow(&r.cfg)
	r.reopenHost()
	mount := &blixardv1.MicrovmMount{Source: source, Kind: blixardv1.MountKind_MOUNT_KIND_9P}
	return r, flakeWith(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{mount}})
}

func (r *markingRunner) wantStart(a *logv1.Assignment) {
	r.t.Helper()
	_, err := r.run(a)
	r.check(err)
}

func (r *markingRunner) wantWait(a *logv1.Assignment, phrase string) {
	r.t.Helper()
	if done := r.wantRefusal(a, phrase); !done.AwaitsMount || !strings.Contains(done.Remedy.String(), "vm accept-share web") {
		r.t.Errorf("the VM does not wait with the remedy: %+v", done)
	}
}

func TestVMWaitsForTheFileSystemOfItsShare(t *testing.T) {
	t.Parallel()
	if !testtier.HasOwnMounts(t) {
		return
	}
	d := mountDataset(t)
	link := filepath.Dir(d.point) + "/link"
	r, a := d.sharingRunner(link)
	r.check(os.Symlink(d.db, link))
	r.wantStart(a)

	d.unmount()
	r.check(os.WriteFile(d.db+"/stray", nil, 0o644))
	r.reopenHost()
	r.wantWait(a, "no longer leads to the same files")

	d.mount()
	r.wantStart(a)

	d.unmount()
	r.check(r.h.AcceptShare("web", link))
	r.wantStart(a)

	// The guest has written to the other directory since.
	d.mount()
	r.wantWait(a, "no longer leads to the same files")
}

func TestImageIsNotTakenFromABareMountPoint(t *testing.T) {
	t.Parallel()
	if !testtier.HasOwnMounts(t) {
		return
	}
	d := mountDataset(t)
	image := d.db + "/a.img"
	r := newMarkingRunner(t, "", image)
	d.allow(&r.cfg)
	r.reopenHost()
	a := flakeWith(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: image, Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}}})
	r.wantMarks(a, image, "1")

	d.unmount()
	r.check(os.WriteFile(image, make([]byte, 1<<20), 0o644))
	r.wantWait(a, "no longer leads to the same files")
}

func TestFirstStartWaitsForAnEntryOfFstab(t *testing.T) {
	t.Parallel()
	if !testtier.HasOwnMounts(t) {
		return
	}
	d := mountDataset(t)
	d.unmount()
	r, a := d.sharingRunner(d.point + "/new")
	r.check(os.WriteFile(location.Fstab, []byte("LABEL=tank "+d.point+" ext4 nofail\n"), 0o644))

	r.wantWait(a, "/etc/fstab has an entry for "+d.point)
	if fileExists(d.point + "/new") {
		t.Error("the share was created below the mount point")
	}
	r.check(r.h.AcceptShare("web", d.point+"/new"))
	r.wantStart(a)
}

func TestTakeOverWaitsForAShareWithoutFiles(t *testing.T) {
	t.Parallel()
	if !testtier.HasOwnMounts(t) {
		return
	}
	d := mountDataset(t)
	r, a := d.sharingRunner(d.db)
	a.Runner = &logv1.Runner{StorePath: r.buildRunner(newInstance("1-1", 1), a)}
	a.TakeOver = "/var/lib/microvms/web"
	relative := flakeWith(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "db"}}}).Spec
	checks := map[string]func() error{
		"the start":                 func() error { return r.h.checkLocations(a) },
		"an import":                 func() error { return r.h.checkOriginalIsMounted("web", d.db, a.TakeOver) },
		"the copy of the directory": func() error { return r.h.checkDirectoryIsMounted(relative, d.point) },
	}

	for name, check := range checks {
		if err := check(); err != nil {
			t.Errorf("%s is refused with the dataset: %v", name, err)
		}
	}
	d.unmount()
	for name, check := range checks {
		if err := check(); err == nil || !strings.Contains(err.Error(), "has no files") {
			t.Errorf("%s has ended with %v without the dataset", name, err)
		}
	}
}

// The outer share has files, so only the inner one shows that its dataset is missing.
func TestTakeOverDoesNotImportAnInnerShareWithoutFiles(t *testing.T) {
	outer := withoutLinks(t.TempDir())
	inner := outer + "/keys"
	if err := os.Mkdir(inner, 0o755); err != nil {
		t.Fatal(err)
	}
	a := flakeWith(&blixardv1.MicrovmConfig{Volumes: []*blixardv1.MicrovmVolume{{
		Image: "feed.img", Origin: &blixardv1.MicrovmMount{Source: outer}, InnerShares: []*blixardv1.MicrovmMount{{Source: inner}},
	}}})
	a.TakeOver = "/var/lib/microvms/web"
	v := &vm{h: &Host{paths: layout{state: t.TempDir()}}}
	disk := &importedDisk{volume: &logv1.DesiredVolume{Disk: "feed.img", TakeOver: outer}, path: outer}

	if err := v.checkInnerShares(a, disk); err == nil || !strings.Contains(err.Error(), "has no files") {
		t.Errorf("the check of an empty inner share has ended with %v", err)
	}
	if err := os.WriteFile(inner+"/key", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := v.checkInnerShares(a, disk); err != nil {
		t.Errorf("an inner share with a file is refused: %v", err)
	}
}

func TestBareMountPointIsNotSavedRestoredOrImported(t *testing.T) {
	t.Parallel()
	if !testtier.HasOwnMounts(t) {
		return
	}
	d := mountDataset(t)
	r, a := d.sharingRunner(d.db)
	r.wantStart(a)
	d.unmount()

	share := &hostv1.HostShare{Vm: "web", Path: d.db}
	outer := &hostv1.HostShare{Vm: "web", Path: filepath.Dir(d.point), InnerPaths: []string{d.db}}
	_, importErr := r.h.InspectImport(t.Context(), &hostv1.InspectImportRequest{Vm: "web", Path: d.db}, nil)
	for name, obstacle := range map[string]string{
		"a backup":                   r.h.InspectShare(t.Context(), &hostv1.InspectShareRequest{Share: share}).Obstacle,
		"the backup of an outer one": r.h.InspectShare(t.Context(), &hostv1.InspectShareRequest{Share: outer}).Obstacle,
		"a restore":                  r.h.InspectShare(t.Context(), &hostv1.InspectShareRequest{Share: share, ForRestore: true}).Obstacle,
		"an import":                  fmt.Sprint(importErr),
	} {
		if !strings.Contains(obstacle, "no longer leads to the same files") {
			t.Errorf("%s has the obstacle %q", name, obstacle)
		}
	}
}

func TestPathsWithOtherRulesHaveNoLocation(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink("/run", link); err != nil {
		t.Fatal(err)
	}
	h := &Host{cfg: Config{SharedPaths: []string{"/mnt/nfs"}}}
	for _, path := range []string{"/run/secrets", link + "/secrets", "/nix/store", "/dev/zvol/tank/a", "/mnt/nfs/db", "relative"} {
		if h.hasLocation(path) {
			t.Errorf("%s has a location", path)
		}
	}
}

// Release 0.1.0 has started the guest, so the host has no locations for it.
func TestRunningGuestTeachesItsLocations(t *testing.T) {
	for name, isUnmountedBefore := range map[string]bool{"mounted": false, "unmounted since the start": true} {
		t.Run(name, func(t *testing.T) {
			if !testtier.HasOwnMounts(t) {
				return
			}
			d := mountDataset(t)
			b := newGuestBench(t, d.allow)
			if err := b.h.testedTools().sharesErr; err != nil {
				t.Skip(err)
			}
			b.check(os.WriteFile(d.db+"/note-of-the-host", []byte("hello\n"), 0o644))
			i := newInstance("1-1", 1)
			a := b.imageVM(i.UID, "blixard.share=db")
			a.Spec.Shares = []*blixardv1.Share{{Tag: "db", Source: d.db}}
			b.must(vmm.Start, i, a)
			b.awaitConsole(i.UID, `share db holds "hello"`)

			b.check(os.RemoveAll(b.h.paths.locationsDir()))
			if isUnmountedBefore {
				d.unmount()
				b.check(os.WriteFile(d.db+"/stray", nil, 0o644))
			}
			b.reopenHost()
			b.awaitReady(i)
			b.must(vmm.Kill, i, a)
			b.awaitDown(i)

			d.unmount()
			i.Attempt++
			if err := b.doVerb(vmm.Start, i, a); err == nil || !strings.Contains(err.Error(), "may not be mounted") {
				t.Fatalf("the start without the dataset has ended with %v", err)
			}
			d.mount()
			i.Attempt++
			b.must(vmm.Start, i, a)
			b.must(vmm.Kill, i, a)
			b.awaitDown(i)
		})
	}
}
