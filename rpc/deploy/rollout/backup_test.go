package rollout

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func savedAs(id string) Options { return Options{Backup: true, Saved: map[string]string{"db": id}} }

func shopVersion(version int, action blixardv1.FailureAction) *Project {
	db := service("db", fmt.Sprint("d:", version), "data")
	db.Update.OnFailure = action
	return shop(db, service("web", fmt.Sprint("w:", version)))
}

func TestFailedDeploysNameTheFirstBackup(t *testing.T) {
	for name, test := range map[string]struct {
		failing         string
		action          blixardv1.FailureAction
		rollsBackByHand bool
	}{
		"the VM stays broken":                  {failing: "db"},
		"the VM is rolled back":                {failing: "db", action: rollBack},
		"the user rolls back":                  {failing: "db", rollsBackByHand: true},
		"the VM passes, and another one fails": {failing: "web"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 1)
			fail := func(version int, o Options, first, newer string) {
				t.Helper()
				want := RestorePoint{VM: "db", BackupID: first, NewerID: newer, NeedsStart: true} // it still runs, but may end
				r, _ := c.rollOut(shopVersion(version, test.action), o, breakage{unhealthy: []string{test.failing}})
				if got := r.RestorePoints(); !slices.Equal(got, []RestorePoint{want}) {
					t.Errorf("version %d names %v, want %v", version, got, want)
				}
				if test.rollsBackByHand {
					c.rollOut(shop(), Options{Rollback: true}, breakage{})
				}
			}

			c.rollOut(shopVersion(1, test.action), Options{}, breakage{})
			fail(2, savedAs("first"), "first", "")
			fail(3, savedAs("second"), "first", "second")
			fail(4, Options{}, "first", "")
			c.rollOut(shopVersion(1, test.action), Options{}, breakage{})
			fail(5, savedAs("third"), "third", "")
		})
	}
}

func TestBackupOfFailedVersionIsNoRestorePoint(t *testing.T) {
	c := newFake(t, 1)
	broken := breakage{unhealthy: []string{"db"}}
	c.rollOut(shopVersion(1, 0), Options{}, breakage{})
	c.rollOut(shopVersion(2, 0), Options{}, broken)
	if r, _ := c.rollOut(shopVersion(3, 0), savedAs("late"), broken); len(r.RestorePoints()) > 0 {
		t.Errorf("the deploy names %v", r.RestorePoints())
	}
}

func TestBackupCoversTheDataOfChangedVMs(t *testing.T) {
	optedOut := service("db", "d:2", "data")
	optedOut.Spec.Backup = "off"
	for name, test := range map[string]struct {
		project *Project
		want    string
	}{
		"both are updated":           {shopVersion(2, 0), "[db] [data]"},
		"only web is updated":        {shop(service("db", "d:1", "data"), service("web", "w:2")), "[] []"},
		"the database is pruned":     {shop(service("web", "w:1")), "[db] [data]"},
		"the database has opted out": {shop(optedOut), "[] []"},
	} {
		c := newFake(t, 1)
		c.rollOut(shopVersion(1, 0), Options{}, breakage{})
		plan, err := NewPlan(test.project, &c.Cluster, Options{Backup: true, Prune: true})
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(plan.BackupVMs, plan.BackupVolumes); got != test.want {
			t.Errorf("%s: the VMs and volumes are %s, want %s", name, got, test.want)
		}
	}
}

func TestBackupSavesASharedDirectoryButRefusesAnImageOfTheHost(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(shopVersion(1, 0), Options{}, breakage{})
	named(c.VMs, "web").EffectiveSpec = &blixardv1.VMSpec{Shares: []*blixardv1.Share{{Source: "/srv/uploads"}}}
	if saved := c.plan(shopVersion(2, 0), Options{Backup: true}).BackupVMs; !slices.Contains(saved, "web") {
		t.Errorf("the deploy saves %v", saved)
	}

	nixos := &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Disks: []*blixardv1.NixosDisk{{Path: "/srv/web.img"}}}}
	named(c.VMs, "web").EffectiveSpec = &blixardv1.VMSpec{Source: nixos}
	_, err := NewPlan(shopVersion(2, 0), &c.Cluster, Options{Backup: true})
	if !strings.Contains(fmt.Sprint(err), "the data of web in /srv/web.img") {
		t.Errorf("got %v", err)
	}
}

func TestUntouchedVMHasNoRestorePoint(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(shopVersion(1, rollBack), Options{}, breakage{})
	c.rollOut(shopVersion(2, rollBack), savedAs("old"), breakage{unhealthy: []string{"db"}})

	project := shopVersion(1, rollBack)
	project.Services[1] = service("web", "w:3")
	if r, _ := c.rollOut(project, Options{}, breakage{unhealthy: []string{"web"}}); len(r.RestorePoints()) > 0 {
		t.Errorf("the deploy names %v", r.RestorePoints())
	}
}

func TestRestorePointEndsBeforeTheWaitForCopies(t *testing.T) {
	c := newFake(t, 3)
	c.rollOut(shopVersion(1, 0), Options{}, breakage{})

	tasks := c.plan(shopVersion(2, 0), savedAs("first")).tasks()
	forgets := firstTask(tasks, forgetBackup)
	waits := firstTask(tasks, awaitCopied)
	if forgets < 0 || forgets > waits {
		t.Errorf("the backup is forgotten in task %d, and the wait is task %d", forgets, waits)
	}
}

func TestBackupCoversAShareThatIsNewToItsVM(t *testing.T) {
	sharing := func(name, path string) *Service {
		s := service(name, "i:1")
		s.Spec.Shares = []*blixardv1.Share{{Tag: "a", Source: path, MountPoint: "/data"}}
		return s
	}
	c := newFake(t, 1)
	const warning = "--backup can't save what /srv/data has now"
	if plan := c.plan(shop(sharing("db", "/srv/data")), Options{Backup: true}); !strings.Contains(fmt.Sprint(plan.Warnings), warning) {
		t.Errorf("without a VM that has the share, the warnings are %v", plan.Warnings)
	}

	c.rollOut(shop(sharing("db", "/srv/data")), Options{}, breakage{})
	db := named(c.VMs, "db")
	db.EffectiveSpec = db.Spec
	plan := c.plan(shop(sharing("db", "/srv/data"), sharing("migrate", "/srv/data/tables")), Options{Backup: true})
	if !slices.Equal(plan.BackupVMs, []string{"db"}) || strings.Contains(fmt.Sprint(plan.Warnings), "--backup") {
		t.Errorf("the deploy saves %v, with the warnings %v", plan.BackupVMs, plan.Warnings)
	}
}
