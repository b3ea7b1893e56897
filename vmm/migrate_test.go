package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// mover is a Unit in a migration, with its clock and context.
type mover struct {
	*Unit
	now int64
	c   Context
}

func newMover(m *logv1.MigrationOrder, run bool) *mover {
	u := &mover{Unit: NewUnit("1-1")}
	id := uint64(0)
	u.c = Context{NextID: func() uint64 { id++; return id }, Deadline: func(uint32) int64 { return 0 }}
	u.Want = &logv1.Assignment{
		Uid: "1-1", Incarnation: &logv1.Incarnation{Generation: 1, Index: 2}, Run: run, RunGeneration: 1, SpecGeneration: 1,
		Lease: logv1.LeaseClass_LEASE_CLASS_NONE, Spec: &logv1.VMSpec{Restart: logv1.RestartPolicy_RESTART_POLICY_ALWAYS}, Migration: m,
	}
	return u
}

func (u *mover) observeAndPlan(r Report) *Action {
	u.now += second
	r.Instance = shim.Instance{UID: "1-1", Generation: 1, Index: 2, Attempt: 1}
	r.RunGeneration, r.SpecGeneration, r.Lease = 1, 1, logv1.LeaseClass_LEASE_CLASS_NONE
	u.Observe(u.now, r)
	return u.Plan(u.now, u.c)
}

// A daemon that starts after the Switch must first check whether the guest has arrived. The instance
// may be the only copy.
func TestTargetChecksForGuestAfterSwitch(t *testing.T) {
	u := newMover(nil, true)
	if a := u.observeAndPlan(Report{Liveness: Alive, Incoming: Opening}); a != nil {
		t.Fatalf("it does %v before it knows", a.Verb)
	}
	if a := u.observeAndPlan(Report{Liveness: Alive, Incoming: Loaded}); a == nil || a.Verb != TakeOver {
		t.Fatalf("the guest is here, and it does %v", a)
	}
	// An instance that still listens never got the guest.
	if a := newMover(nil, true).observeAndPlan(Report{Liveness: Alive, Incoming: Listening}); a == nil || a.Verb != Kill {
		t.Fatalf("nothing has come, and it does %v", a)
	}
	// An instance that stays in Opening for bootTimeout is killed.
	u = newMover(nil, true)
	u.observeAndPlan(Report{Liveness: Alive, Incoming: Opening})
	u.now += bootTimeout
	if a := u.observeAndPlan(Report{Liveness: Alive, Incoming: Opening}); a == nil || a.Verb != Kill {
		t.Fatalf("it has said nothing for long, and it does %v", a)
	}
}

// The cluster may have recorded a handover, so the source must not restart the VM on its own.
func TestExitedSourceWaitsForEndOfMigration(t *testing.T) {
	u := newMover(&logv1.MigrationOrder{Id: 7, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, Attempt: 1, Send: true}, true)
	u.observeAndPlan(Report{Liveness: Alive, Ready: true, Outgoing: Outgoing{Migration: 7}})
	for range 100 {
		if a := u.observeAndPlan(Report{Liveness: Down, Exit: &Exit{Reason: "Crashed"}}); a != nil {
			t.Fatalf("it does %v, and its move has not ended", a.Verb)
		}
	}
	if m := u.Observation().Migration; m.GetStep() != logv1.MigrationStep_MIGRATION_STEP_FAILED {
		t.Fatalf("it reports %v", m)
	}
	u.Want.Migration = nil
	for range 100 {
		if a := u.observeAndPlan(Report{Liveness: Down, Exit: &Exit{Reason: "Crashed"}}); a != nil { // Build, or Start
			return
		}
	}
	t.Fatal("its move has ended, and it is not started anew")
}

// A migrating guest is throttled and finally paused, which must not make it unhealthy.
func TestMigratingGuestIsNotProbed(t *testing.T) {
	u := newMover(nil, true)
	u.Want.Spec.Health = &logv1.Health{Probe: &logv1.Health_Tcp{Tcp: &logv1.TCPProbe{Host: "10.0.0.1", Port: 1}}, IntervalMs: 1000, TimeoutMs: 500, UnhealthyThreshold: 1}
	probed := false
	for range 20 {
		a := u.observeAndPlan(Report{Liveness: Alive, Ready: true})
		probed = probed || a != nil && a.Verb == Probe
	}
	if !probed {
		t.Fatal("it is never probed")
	}
	u.Want.Migration = &logv1.MigrationOrder{Id: 7, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, Attempt: 1, Send: true}
	for range 100 {
		if a := u.observeAndPlan(Report{Liveness: Alive, Ready: true, Outgoing: Outgoing{Migration: 7}}); a != nil && (a.Verb == Probe || a.Verb == Stop) {
			t.Fatalf("it does %v while it is sent", a.Verb)
		}
	}
}
