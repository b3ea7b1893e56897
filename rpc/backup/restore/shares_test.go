package restore

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// newSharingScene has the single usable host n1, and starts a VM for each name and share.
func newSharingScene(t *testing.T, shares map[string]string) *scene {
	s := newScene(t)
	for name, share := range shares {
		s.do(`create_vm { name: %q share_node_id: 1 spec { %s shares { tag: "a" %s } } }`, name, withDisk, share)
	}
	return s
}

func (s *scene) backUpWithShares(name string, paths ...string) *logv1.BackupManifest {
	manifest := s.backUp(name)
	for _, path := range paths {
		manifest.Summary.Volumes = append(manifest.Summary.Volumes, &logv1.SavedVolume{Uid: corebackup.ShareUID(name, path), Name: path})
	}
	return manifest
}

// wantShares checks the shares that a plan writes, each as PATH@NUMBER, and a part of its only omission.
func (s *scene) wantShares(request, omission string, want ...string) *plan {
	s.t.Helper()
	p, err := s.tryPlan(request)
	if err != nil {
		s.t.Fatal(err)
	}

	var written []string
	for _, share := range p.shares {
		if share.host != nil {
			written = append(written, share.path()+"@"+strings.TrimLeft(share.backup.Id, "0"))
		}
	}
	if !slices.Equal(written, want) {
		s.t.Errorf("%s writes %v, want %v", request, written, want)
	}

	isAsWanted := len(p.omissions) == 0
	if omission != "" {
		isAsWanted = len(p.omissions) == 1 && strings.Contains(p.omissions[0].Message, omission)
	}
	if !isAsWanted {
		s.t.Errorf("%s omits %v, want %q", request, p.omissions, omission)
	}
	return p
}

func TestRestoreOfAShareStopsAllItsUsers(t *testing.T) {
	s := newSharingScene(t, map[string]string{
		"db":       `source: "/srv/shop/data"`,
		"reader":   `source: "/srv/shop/data/uploads" read_only: true`,
		"parent":   `source: "/srv/shop"`,
		"neighbor": `source: "/srv/shop/data2"`,
	})
	s.backUpWithShares("db", "/srv/shop/data")

	restarted := s.wantShares(`name: "db"`, "", "/srv/shop/data@1").public().RestartedVms
	if !slices.Equal(restarted, []string{"db", "parent", "reader"}) {
		t.Errorf("the restore restarts %v", restarted)
	}
}

func TestOnlyARestoreInPlaceWritesAShare(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/data"`})
	s.backUpWithShares("db", "/srv/data")

	s.wantShares(`name: "db" new_name: "old"`, "")
	if p := s.wantShares(`name: "db" isolated: true`, ""); len(p.shares) != 1 {
		t.Error("the verification doesn't read the share")
	}
}

func TestBackupCannotChooseThePathOfAShare(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/data"`})
	forged := s.backUpWithShares("db", "/srv/data", "/srv/other")
	forged.Vm.Spec.Shares = append(forged.Vm.Spec.Shares, &blixardv1.Share{Tag: "b", Source: "/srv/other"})

	s.wantShares(`name: "db"`, "/srv/other is not restored", "/srv/data@1")
}

func TestSkippedShareComesFromItsLastBackup(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/data"`})
	s.backUp("db") // as by release 0.1.0
	s.backUpWithShares("db", "/srv/data")
	s.backUp("db")
	s.backUpWithShares("db", "/srv/data")

	s.wantShares(`name: "db" backup_ids: "00000003"`, "", "/srv/data@2")
	s.wantShares(`name: "db" backup_ids: "00000003" isolated: true`, "lacks the share /srv/data")
	s.wantShares(`name: "db" backup_ids: "00000001"`, "no backup from that time contains the share /srv/data")
}

func TestShareThatCannotBeReplacedIsReported(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/data"`})
	s.backUpWithShares("db", "/srv/data")
	s.shareObstacle = "/srv/data is a mount point"

	s.wantShares(`name: "db"`, "is a mount point")
}

func TestShareThatHasOptedOutKeepsItsData(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/data"`})
	s.backUpWithShares("db", "/srv/data")
	s.do(`update_vm { name: "db" spec { %s shares { tag: "a" source: "/srv/data" } backup_exclude: "/srv/data" } }`, withDisk)

	s.wantShares(`name: "db"`, "")
}

func TestShareInsideOfTheShareOfAnotherVMIsReported(t *testing.T) {
	for _, inner := range []string{"shop-a", "shop-c"} { // planned before and after the outer share
		s := newScene(t)
		for name, path := range map[string]string{"shop-b": "/srv/shop", inner: "/srv/shop/data"} {
			s.do(`project: "shop" tags { annotations { key: %q value: "{}" } }
				create_vm { name: %q share_node_id: 1 spec { %s shares { tag: "a" source: %q } } }`, vmspec.RecordAnnotation, name, withDisk, path)
		}
		s.backUpWithShares("shop-b", "/srv/shop")
		s.backUpWithShares(inner, "/srv/shop/data")

		p := s.wantShares(`name: "shop"`, "/srv/shop/data of "+inner+" gets its files from the backup of shop-b", "/srv/shop@1")
		if want := "backup restore vm/" + inner + " --at 00000002"; !strings.Contains(fmt.Sprint(p.omissions), want) {
			t.Errorf("%v lacks %q", p.omissions, want)
		}
		s.wantShares(fmt.Sprintf(`name: %q backup_ids: "00000002"`, inner), "", "/srv/shop/data@2")
	}
}

func TestShareWithTheRepositoryIsNotReplaced(t *testing.T) {
	s := newSharingScene(t, map[string]string{"web": `source: "/srv/shop"`})
	s.do(`enable_backups { encrypted_credentials: "sealed"
		settings { target: "/srv/shop/backups" server: "n1" repository_id: "a" schedule: "03:00" retention {} } }`)
	s.backUpWithShares("web", "/srv/shop")

	s.wantShares(`name: "web"`, "contains the repository")
}

func TestPlanNamesASavedShareThatTheSpecLacks(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/new"`})
	s.backUpWithShares("db", "/srv/new", "/srv/old")

	wantNote(t, s.wantShares(`name: "db"`, "", "/srv/new@1"), "--share /srv/old --to")
}

// backUpLiveShare saves db as if it had the live share /srv/data at /data.
func (s *scene) backUpLiveShare() {
	spec := s.backUpWithShares("db", "/srv/data").Vm.Spec
	spec.Shares = []*blixardv1.Share{{Tag: "a", Source: "/srv/data", MountPoint: "/data", User: "1000"}}
}

func TestVMWithoutItsLiveShareStaysStopped(t *testing.T) {
	for name, isDeleted := range map[string]bool{"a deleted VM": true, "a running VM without the share": false} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.do(`create_vm { name: "db" stopped: %t spec { %s } }`, isDeleted, withDisk)
			s.backUpLiveShare()
			if isDeleted {
				s.do(`delete_vm { name: "db" }`)
			}

			p := s.wantShares(`name: "db"`, "db stays stopped")
			started := p.namesToStart(p.runningVMs(p.state))
			if public := p.public(); len(started) > 0 || len(public.RestartedVms) > 0 || public.Items[0].Starts {
				t.Errorf("the restore starts %v, with the plan %v", started, public)
			}
			if want := "--at 00000001 --share /srv/data --to /srv/data'; then deploy"; !strings.Contains(p.omissions[0].Advice, want) {
				t.Errorf("%q lacks %q", p.omissions[0].Advice, want)
			}
		})
	}
}

func TestRestoreKeepsTheVolumeThatHasReplacedALiveShare(t *testing.T) {
	const app = `image { reference: "app:1" size_bytes: 0x1000000 } `
	s := newShopScene(t)
	s.addVM("db", app)
	s.backUpLiveShare()
	s.do(`create_volume { name: "files" spec { size_mib: 8 } }`)
	s.do(`update_vm { name: "db" spec { %s volumes { volume: "files" disk: "data" mount_point: "/data" } } }`, app)

	_, err := s.tryPlan(`name: "db"`)
	if err == nil {
		t.Fatal("the restore removes the volume")
	}
	if next := detailOf(err).Advice; !strings.Contains(next, "volume import files DIRECTORY --replace") {
		t.Errorf("%v has the advice %q", err, next)
	}
}
