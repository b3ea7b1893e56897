package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// pathScene returns the hosts ant, bee, cat and dog, which allow /srv. Some of them declare it as shared.
func pathScene(t *testing.T, declaring ...string) *scene {
	s := newScene(t)
	s.keepsWrittenSpecs = true
	for _, host := range []string{"ant", "bee", "cat", "dog"} {
		s.addHost(host, sameQEMU, fields{"Shares": true, "AllowPaths": []string{"/srv"}, "DiskFiles": true, "HoldsForks": true})
	}
	for _, host := range declaring {
		s.declare(host, "/srv")
	}
	return s
}

func (s *scene) declare(host string, paths ...string) {
	s.changeFacts(host, fields{"SharedPaths": paths})
}

// diskBesideShare returns a VM with a disk and the share /srv/media.
func diskBesideShare(copyCount uint32) *blixardv1.VMSpec {
	spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 10 << 20})
	spec.Shares = []*blixardv1.Share{{Tag: "media", Source: "/srv/media"}}
	spec.Copies = copyCount
	spec.OnHostLoss = 0
	return spec
}

// runWithCopies runs the VM db until its copies are in sync.
func (s *scene) runWithCopies(spec *blixardv1.VMSpec) {
	s.runVM("db", spec)
	s.settleCopies()
	s.observe("db") // with the short lease
}

func (s *scene) settleCopies() {
	for range 3 {
		if op := s.DueRepairs(s.Meta().LoggedTime); op != nil {
			s.apply(op)
		}
		s.runHosts()
	}
}

func (s *scene) wantCopyHosts(want ...string) {
	s.t.Helper()
	var got []string
	for _, id := range copies.InSyncHosts(s.diskOf("db", "root")) {
		got = append(got, s.nameOf(id))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Fatalf("the in-sync copies are on %v, want %v", got, want)
	}
}

func TestCopiesBesideAShareAreOnlyOnHostsThatDeclareIt(t *testing.T) {
	s := pathScene(t, "bee", "dog")
	s.runWithCopies(diskBesideShare(2))
	s.wantCopyHosts("bee", "dog")
	wantEqual(t, len(s.Ties(s.VM("db"))), 0)
	wantEqual(t, len(s.VM("db").ExistingPaths), 0)

	s.fence("bee", epochFenced)
	s.wantHost("db", "dog")
	wantValues(t, s.wantAssigned("db").ExistingPaths, "/srv/media")
}

func TestCopiesAreRefusedUnlessEnoughHostsDeclareTheShare(t *testing.T) {
	s := pathScene(t, "bee", "dog")
	s.refuseField(&logv1.CreateVMOp{Name: "db", Spec: diskBesideShare(3)}, codePrecondition, "spec.copies", text.CopiesNeedSharedPath, "/srv/media", 3)

	// Two hosts declare the path, but the VM has its data on a third one.
	s.runVM("db", diskBesideShare(1))
	s.wantHost("db", "ant")
	s.refuseField(updateCmd("db", diskBesideShare(2)), codePrecondition, "spec.copies", text.CopiesNeedSharedPath, "/srv/media", 2)
	s.declare("ant", "/srv/media")
	s.accept(updateCmd("db", diskBesideShare(2)))
}

func TestCopiesAreRefusedUnlessEnoughHostsHaveTheLabels(t *testing.T) {
	s := pathScene(t)
	s.changeFacts("ant", fields{"Labels": map[string]string{"net": "lan"}})
	spec := diskBesideShare(2)
	spec.Shares = nil
	spec.Require = map[string]string{"net": "lan"}
	s.refuseField(&logv1.CreateVMOp{Name: "db", Spec: spec}, codePrecondition, "spec.copies", text.CopiesNeedLabels, 2, "net=lan", 1)

	// A host that takes no VMs at the moment gets its copy later.
	s.changeFacts("cat", fields{"Labels": map[string]string{"net": "lan"}})
	s.suspect("cat", true)
	s.accept(&logv1.CreateVMOp{Name: "db", Spec: spec})
}

func TestDefaultCopiesFollowTheHostsThatDeclareTheShare(t *testing.T) {
	for hosts, want := range map[string]uint32{"": 0, "bee": 0, "bee dog": 2, "bee cat dog": 3} {
		s := pathScene(t, strings.Fields(hosts)...)
		s.meta.Settings = clone(s.meta.Settings)
		s.meta.Settings.DefaultCopies = 3
		if got := s.defaultCopyCount(s.withDefaults(diskBesideShare(0))); got != want {
			t.Errorf("with the hosts %q, the VM gets %d copies, want %d", hosts, got, want)
		}
	}
}

func TestMirrorLeavesAHostThatWithdrawsTheShare(t *testing.T) {
	s := pathScene(t, "bee", "dog")
	s.runWithCopies(diskBesideShare(2))

	// Without a better host, the copy stays, and the forecast admits that it can't take over.
	s.declare("dog", "/other")
	s.settleCopies()
	s.wantCopyHosts("bee", "dog")
	wantEqual(t, s.HostLossRisk(s.VM("db")) == "", false)
	wantEqual(t, vmspec.DescribeTies(s.Ties(s.VM("db"))), "the share /srv/media")

	// That does not prevent another update.
	larger := diskBesideShare(2)
	larger.MemoryBytes *= 2
	s.fork().accept(updateCmd("db", larger))

	s.declare("cat", "/srv")
	s.settleCopies()
	s.wantCopyHosts("bee", "cat")
	wantEqual(t, s.DueRepairs(s.Meta().LoggedTime) == nil, true)
}

// failToStart reports that the host of db has refused each start, and then that it has removed the VM if it was to leave.
func (s *scene) failToStart(reason vocab.VMReason) {
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_FAILED, "Reason": string(reason), "NeverRun": true, "Failures": startTries})
	if s.VM("db").Placement.Leaving {
		s.observe("db", fields{"Removed": true})
	}
}

func TestFailoverTriesTheNextCopyIfAShareIsMissing(t *testing.T) {
	s := pathScene(t, "ant", "cat", "dog")
	s.runWithCopies(diskBesideShare(3))
	s.fence("ant", epochFenced)
	s.wantHost("db", "cat")

	beside := s.fork()
	beside.failToStart(vocab.OriginalOn)
	beside.wantHost("db", "cat")

	s.failToStart(vocab.StartFailed)
	s.wantHost("db", "dog")
}

func TestVMSeeksItsShareAfterTheRemovalOfItsHost(t *testing.T) {
	s := pathScene(t)
	spec := specWithDisks()
	spec.Shares = diskBesideShare(0).Shares
	s.runVM("db", spec)
	s.fence("ant", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.accept(&logv1.PowerOp{Name: "db", Run: true, Restart: true})
	s.wantHost("db", "bee")
	wantValues(t, s.wantAssigned("db").ExistingPaths, "/srv/media")

	s.failToStart(vocab.StartFailed)
	s.wantHost("db", "cat")

	// Once it has run, the VM is tied again.
	s.observe("db")
	s.failToStart(vocab.StartFailed)
	s.wantHost("db", "cat")
	wantEqual(t, record.IsTiedByShare(s.VM("db")), true)

	// A new share is created, and the list forgets one that the spec drops.
	spec = clone(spec)
	spec.Shares[0].Source = "/srv/new"
	s.accept(updateCmd("db", spec))
	wantEqual(t, len(s.wantAssigned("db").ExistingPaths), 0)
}

func TestTiesOfAFlakeComeWithTheirRemedies(t *testing.T) {
	state := &blixardv1.MicrovmMount{Source: "/srv/own/var"}
	nfs := &blixardv1.MicrovmMount{Source: "/srv/nfs/media"}
	for name, test := range map[string]struct {
		config       *blixardv1.MicrovmConfig
		want, advice string
	}{
		"a writable share": {
			&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{state}},
			"the share /srv/own/var, and disks with one copy", "'blixard vm unshare db'",
		},
		"a shared path is no tie, and is not imported": {
			&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{state, nfs}},
			"the share /srv/own/var, and disks with one copy", "'blixard vm unshare db /srv/own/var'",
		},
		"a share that can't be imported": {
			&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/a", Obstacle: blixardv1.ImportObstacle_IMPORT_OBSTACLE_NESTED}}},
			"the share /srv/a, and the default of on_host_loss", "use a disk in its place",
		},
		"a credential": {
			&blixardv1.MicrovmConfig{HostCredentials: []string{"/srv/token"}},
			"the read-only path /srv/token, and the default of on_host_loss", "--shared-path /srv/token",
		},
		"a relative share": {
			&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "var"}}},
			"the use of var, and disks with one copy", "'blixard vm unshare db'",
		},
		"a tap": {
			&blixardv1.MicrovmConfig{HostInterfaces: []string{"vm-db"}, VsockCid: 7},
			"the interface vm-db, and the default of on_host_loss", "--require net=lan",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := pathScene(t)
			for _, host := range []string{"ant", "bee"} {
				s.declare(host, "/srv/nfs")
			}
			s.accept(&logv1.CreateVMOp{Name: "db", Spec: flakeSpec(test.config)})
			s.wantHost("db", "ant")

			ties := s.Ties(s.VM("db"))
			if got := vmspec.DescribeTies(ties); got != test.want || !strings.Contains(ties[0].Advice, test.advice) {
				t.Errorf("the VM is tied by %s: %v", got, ties)
			}
			if explanation, _ := s.Explain("db", 0); !strings.Contains(explanation.Summary, ties[0].Advice) {
				t.Errorf("the explanation lacks the advice: %s", explanation.Summary)
			}
		})
	}
}

func TestBackupScheduleIsRefusedIfAllDataAreInImagesOfTheHost(t *testing.T) {
	s := pathScene(t)
	withShare := flakeSpec(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/var", Kind: blixardv1.MountKind_MOUNT_KIND_9P}}})
	withShare.Backup = "hourly"
	s.accept(&logv1.CreateVMOp{Name: "mail", Spec: withShare})

	spec := flakeSpec(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/db.img", Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}}})
	s.accept(&logv1.CreateVMOp{Name: "db", Spec: spec})

	spec = clone(spec)
	spec.Backup = "hourly"
	s.refuseInvalid(&logv1.CreateVMOp{Name: "web", Spec: spec}, "spec.backup")
	s.refuseInvalid(updateCmd("db", spec), "spec.backup")
}

func TestUnmountedSharedPathPreventsTheFailoverAndMovesNoCopy(t *testing.T) {
	s := pathScene(t, "bee", "dog")
	s.runWithCopies(diskBesideShare(2))
	couldRunOnDog := func() bool { return s.couldRun(s.VM("db"), s.node("dog")) }
	s.declare("cat", "/srv")

	// A reader needs no marker.
	s.changeFacts("dog", fields{"UnmarkedPaths": []string{"/srv"}})
	wantEqual(t, couldRunOnDog(), false)
	reader := clone(s.VM("db"))
	reader.Spec.Shares[0].ReadOnly = true
	wantEqual(t, s.couldRun(reader, s.node("dog")), true)
	s.changeFacts("dog", fields{"EmptyPaths": []string{"/srv"}})
	wantEqual(t, s.couldRun(reader, s.node("dog")), false)

	s.settleCopies()
	s.wantCopyHosts("bee", "dog")

	s.changeFacts("dog", fields{"UnmarkedPaths": []string{}, "EmptyPaths": []string{}})
	wantEqual(t, couldRunOnDog(), true)
}
