package rollout

import (
	"slices"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// breakage describes what goes wrong during a deploy.
type breakage struct {
	// unhealthy are the VMs that fail with their new specs.
	unhealthy []string
	// lost is a VM that goes down with the first rollback, or "".
	lost string
	// degraded is a VM in which a unit fails with the first rollback, or "".
	degraded string
	// later is a VM that becomes unhealthy with the restart of another one, or "".
	later string
	// fails is set if the rollout must fail although no VM is unhealthy.
	fails bool
	// interrupts ends the rollout at its failure.
	interrupts bool
}

// rollOut runs a rollout to its end, and returns it with the VMs that it has rolled back.
func (c *fake) rollOut(project *Project, o Options, b breakage) (r *Rollout, rolledBack []string) {
	c.t.Helper()
	if c.Generations == nil {
		c.Generations = map[string][]*blixardv1.VMGeneration{}
	}
	for _, vm := range c.VMs {
		c.Generations[vm.Name] = append(c.Generations[vm.Name], &blixardv1.VMGeneration{Generation: vm.Generation, Spec: vm.Spec})
	}
	plan, err := NewPlan(project, &c.Cluster, o)
	if err != nil {
		c.t.Fatal(err)
	}

	r = New(plan)
	var res Result
	for {
		step := r.Next(res)
		c.events = append(c.events, step.Events...)
		req := step.Request
		if req == nil || (b.interrupts && r.Failure != nil) {
			break
		}
		res.NowMs += 1000
		c.answer(req, &res)
		switch req := req.(type) {
		case *blixardv1.RestartVMRequest:
			res.VM.Status.Health = blixardv1.HealthState_HEALTH_STATE_HEALTHY
			if r.Failure == nil && slices.Contains(b.unhealthy, req.Name) {
				res.VM.Status.Health = blixardv1.HealthState_HEALTH_STATE_UNHEALTHY
			}
			if r.Failure == nil && b.later != "" && b.later != req.Name {
				named(c.VMs, b.later).Status.Health = blixardv1.HealthState_HEALTH_STATE_UNHEALTHY
			}
		case *blixardv1.RollbackVMRequest:
			rolledBack = append(rolledBack, req.Name)
			res.VM.Spec = plan.generation(res.VM, req.Generation).Spec
			res.VM.Annotations = req.Annotations
			res.VM.Generation++
			if b.lost != "" {
				c.setDown(b.lost, true)
			}
			if b.degraded != "" {
				c.failUnit(b.degraded)
			}
		}
	}
	if (r.Failure != nil) != (len(b.unhealthy) > 0 || b.fails) {
		c.t.Fatalf("%q are unhealthy, and the failure is %v", b.unhealthy, r.Failure)
	}
	return r, rolledBack
}

func (c *fake) failUnit(vm string) {
	named(c.VMs, vm).Status.Boot = &blixardv1.BootReport{State: blixardv1.BootState_BOOT_STATE_BOOTED, FailedUnits: []string{"acme.service"}}
}

func TestRollbackAcceptsAUnitThatHadAlreadyFailed(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(shop(service("web", "w:1")), Options{}, breakage{})
	c.failUnit("web")
	c.rollOut(shop(service("web", "w:2")), Options{AllowFailedUnits: true}, breakage{})

	if _, got := c.rollOut(&Project{Name: "shop"}, Options{Rollback: true}, breakage{}); len(got) != 1 {
		t.Errorf("rolled back %q, want web", got)
	}
}

func (c *fake) wantEvent(part string) {
	c.t.Helper()
	if !slices.ContainsFunc(c.events, func(e Event) bool { return strings.Contains(e.Text, part) }) {
		c.t.Errorf("no event has %q: %v", part, c.events)
	}
}

func TestRepairThatLeavesItsUnitFailedIsRolledBack(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(shop(service("web", "w:1")), Options{}, breakage{})
	c.failUnit("web")

	c.rollOut(shop(service("web", "w:2")), Options{}, breakage{fails: true})
	c.wantEvent("was rolled back to its previous spec (generation 1)")
}

func TestVMThatFailsAfterItsCheckFailsTheDeploy(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(shopVersion(1, 0), Options{}, breakage{})

	if r, _ := c.rollOut(shopVersion(2, 0), Options{}, breakage{later: "db", fails: true}); r.FailedVM() != "db" {
		t.Errorf("the deploy has failed at %q", r.FailedVM())
	}
}

func TestRollbackReportsAMissingAddress(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(statelessWeb("1"), Options{}, breakage{})
	c.rollOut(statelessWeb("2"), Options{}, breakage{})

	c.VMs[0].Status.Boot = &blixardv1.BootReport{State: blixardv1.BootState_BOOT_STATE_BOOTED, MissingAddresses: []string{"10.0.0.2"}}
	c.rollOut(statelessWeb("2"), Options{Rollback: true}, breakage{})
	c.wantEvent("missing addresses: 10.0.0.2")
}

func TestRollbackStopsWhenAnotherReplicaIsDown(t *testing.T) {
	for name, test := range map[string]struct {
		breakage
		parallelism uint32
		want        []string
		command     string
	}{
		"the others are up": {breakage: breakage{unhealthy: []string{"web-2"}}, want: []string{"web-2", "web-1"}},
		"an untouched replica goes down": {
			breakage: breakage{unhealthy: []string{"web-2"}, lost: "web-3"},
			want:     []string{"web-2"},
			command:  "blixard project rollback shop",
		},
		"a unit of an untouched replica fails": {
			breakage: breakage{unhealthy: []string{"web-2"}, degraded: "web-3"},
			want:     []string{"web-2"},
			command:  "blixard project rollback shop",
		},
		"replicas that are down don't hold each other back": {
			breakage:    breakage{unhealthy: []string{"web-1", "web-2"}},
			parallelism: 2,
			want:        []string{"web-1", "web-2"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			version := func(image string) *Project {
				web := service("web", image)
				web.Replicas = new(uint32(3))
				web.Update.Parallelism = test.parallelism
				return shop(web)
			}
			c := newFake(t, 1)
			c.rollOut(version("w:1"), Options{}, breakage{})

			r, got := c.rollOut(version("w:2"), Options{}, test.breakage)
			if !slices.Equal(got, test.want) {
				t.Errorf("rolled back %q, want %q", got, test.want)
			}
			if got := r.RollbackCommand(); got != test.command {
				t.Errorf("the command is %q, want %q", got, test.command)
			}
		})
	}
}

const rollBack = blixardv1.FailureAction_FAILURE_ACTION_ROLLBACK

func TestVMWithDataRollsBackOnlyOnRequest(t *testing.T) {
	for action, want := range map[blixardv1.FailureAction]bool{0: false, rollBack: true, blixardv1.FailureAction_FAILURE_ACTION_PAUSE: false} {
		c := newFake(t, 1)
		c.rollOut(shop(service("db", "d:1", "data")), Options{}, breakage{})

		db := service("db", "d:2", "data")
		db.Update.OnFailure = action
		r, rolledBack := c.rollOut(shop(db), Options{}, breakage{unhealthy: []string{"db"}})
		if (len(rolledBack) == 1) != want || (r.RollbackCommand() == "") != want {
			t.Errorf("%s: rolled back %q, and the command is %q", action, rolledBack, r.RollbackCommand())
		}
		if r.KeepsNewVersion() == want {
			t.Errorf("%s: KeepsNewVersion is %t", action, want)
		}
	}
}

func TestPodWithDataRollsBackOnlyIfAllServicesAsk(t *testing.T) {
	db := service("db", "d:1", "data")
	cron := service("cron", "c:1", "data")
	for _, asking := range []*Service{cron, db} {
		asking.Update.OnFailure = rollBack
		plan, err := NewPlan(shop(db, cron), &newFake(t, 1).Cluster, Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := plan.group("db").Pod.rollsBackWithData(); got != (asking == db) {
			t.Errorf("after %s has asked, the pod rolls back: %t", asking.Name, got)
		}
	}
}

func TestInterruptedRecoveryNamesTheWayBack(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(shop(service("web", "w:1")), Options{}, breakage{})

	r, _ := c.rollOut(shop(service("web", "w:2")), Options{}, breakage{unhealthy: []string{"web"}, interrupts: true})
	r.AbandonRecovery()
	const want = "blixard project rollback shop"
	if got := r.RollbackCommand(); got != want {
		t.Errorf("the command is %q, want %q", got, want)
	}
}

func TestWayBackWithoutAProjectStartsVMThatMayHaveEnded(t *testing.T) {
	c := newFake(t, 1)
	c.rollOut(statelessWeb("1"), Options{}, breakage{})

	r, _ := c.rollOut(statelessWeb("2"), Options{}, breakage{unhealthy: []string{"web"}, interrupts: true})
	r.AbandonRecovery()
	const want = "blixard vm rollback web --to 1 --now && blixard start web"
	if got := r.RollbackCommand(); got != want {
		t.Errorf("the command is %q, want %q", got, want)
	}
}
