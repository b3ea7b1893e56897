package rollout

import (
	"slices"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A deploy that completes an unfinished one has the same number, so the number can't show which replicas are older.
func TestFailureDeletesReplicaAddedAfterUnfinishedFirstDeploy(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	c.rollOut(shop(web, service("worker", "k:1")), Options{}, breakage{})

	// The first deploy was killed after it had accepted web.
	worker := named(c.VMs, "worker")
	record := RecordOf(worker.Annotations)
	record.Pending = worker.Generation
	worker.Annotations = record.annotate(nil)

	web.Replicas = new(uint32(2))
	c.rollOut(shop(web, service("worker", "k:2")), Options{}, breakage{unhealthy: []string{"worker"}})
	if named(c.VMs, "web-2") != nil {
		t.Error("the added replica web-2 is left")
	}
	if named(c.VMs, "web") == nil {
		t.Error("the first replica is deleted")
	}
}

func TestRollbackKeepsTheLastReplicaOfAService(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	c.rollOut(shop(web), Options{}, breakage{})
	web.Replicas = new(uint32(2))
	c.rollOut(shop(web), Options{}, breakage{})

	// A user deletes the first replica.
	c.VMs = reject(c.VMs, func(vm *blixardv1.VM) bool { return vm.Name == "web" })
	c.expect(shop(), Options{Rollback: true}, "")
}

func TestRollbackAfterUnfinishedDeploy(t *testing.T) {
	db := service("db", "d:2", "data")
	withoutWorker := shop(db)
	withoutWorker.Skipped = []string{"worker"}
	corrected := shop(db, service("worker", "k:3"))

	for name, test := range map[string]struct {
		later []*Project
		want  []string
	}{
		"the next deploy completes it, so both are undone":      {later: []*Project{corrected}, want: []string{"db", "worker"}},
		"a deploy that skips the failed service is undone too":  {later: []*Project{withoutWorker}, want: []string{"db", "worker"}},
		"that deploy is kept once another one has followed":     {later: []*Project{withoutWorker, corrected}, want: []string{"worker"}},
		"the same if the service had left the source meanwhile": {later: []*Project{shop(db), corrected}, want: []string{"worker"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 1)
			c.rollOut(shop(service("db", "d:1", "data"), service("worker", "k:1")), Options{}, breakage{})
			c.rollOut(shop(db, service("worker", "k:2")), Options{}, breakage{unhealthy: []string{"worker"}, interrupts: true})
			for _, project := range test.later {
				c.rollOut(project, Options{}, breakage{})
			}

			_, got := c.rollOut(shop(), Options{Rollback: true}, breakage{})
			slices.Sort(got)
			if !slices.Equal(got, test.want) {
				t.Errorf("rolled back %q, want %q", got, test.want)
			}
		})
	}
}
