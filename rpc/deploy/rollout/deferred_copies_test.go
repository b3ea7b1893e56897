package rollout

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestDeployReturnsToTheCopiesThatARestoreHasLowered(t *testing.T) {
	for name, test := range map[string]struct {
		hosts                    int
		flag, inFile, wantCopies uint32
		staysDeferred            bool
	}{
		"no host has joined":      {hosts: 1, wantCopies: 1, staysDeferred: true},
		"one host has joined":     {hosts: 2, wantCopies: 2, staysDeferred: true},
		"many hosts have joined":  {hosts: 4, wantCopies: 3},
		"the flag chooses a copy": {hosts: 3, flag: 1, wantCopies: 1},
		"the file chooses a copy": {hosts: 3, inFile: 1, wantCopies: 1},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, test.hosts)
			db := service("db", "d:1", "data")
			c.expect(shop(db), Options{CopyCount: 1}, "+data +db up:db")
			annotations := c.VMs[0].Annotations
			annotations[vmspec.RecordAnnotation] = strings.Replace(annotations[vmspec.RecordAnnotation], "{", `{"deferredCopies":3,`, 1)

			db.Spec.Copies = test.inFile
			p, _ := NewPlan(shop(db), &c.Cluster, Options{CopyCount: test.flag})
			change := p.Changes()[0]
			if change.Updates() || change.Amends() {
				annotations = p.acceptance(change, "").Annotations
			}

			isDeferred := strings.Contains(annotations[vmspec.RecordAnnotation], "deferredCopies")
			if change.Spec.Copies != test.wantCopies || isDeferred != test.staysDeferred {
				t.Errorf("the VM gets %d copies, and the annotations %v", change.Spec.Copies, annotations)
			}
		})
	}
}

func TestLiveShareLowersCopiesOnlyWhileItExists(t *testing.T) {
	c := newFake(t, 3)
	db := service("db", "d:1", "data")
	c.expect(shop(db), Options{CopyCount: 3}, "+data +db up:db")
	wantCopies := func(want uint32) {
		t.Helper()
		c.expect(shop(db), Options{}, "restart:db up:db")
		c.expect(shop(db), Options{}, "")
		if got := c.VMs[0].Spec.Copies; got != want {
			t.Fatalf("the VM has %d copies, want %d", got, want)
		}
	}

	db.Spec.Shares = []*blixardv1.Share{{Source: "/src", User: "0"}}
	wantCopies(1)
	db.Spec.Shares = nil
	wantCopies(3)
}
