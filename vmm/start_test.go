package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

func assignedUnit(change func(*logv1.Assignment)) *Unit {
	u := NewUnit("u1")
	u.Want = &logv1.Assignment{
		Uid: "u1", Incarnation: &logv1.Incarnation{Generation: 1, Index: 7}, Run: true, RunGeneration: 1, SpecGeneration: 1,
		Lease: logv1.LeaseClass_LEASE_CLASS_NONE, Spec: &logv1.VMSpec{Restart: logv1.RestartPolicy_RESTART_POLICY_NEVER},
	}
	change(u.Want)
	return u
}

func (u *Unit) planOnce(ids *uint64) *Action {
	return u.Plan(1000*second, Context{Deadline: func(uint32) int64 { return never }, NextID: func() uint64 { *ids++; return *ids }})
}

var firstInstance = shim.Instance{UID: "u1", Generation: 1, Index: 7, Attempt: 1}

// The restart of a host ends its VMs. They are started again whatever their policy, and none has failed.
func TestHostRestartIsNotAFailure(t *testing.T) {
	u, ids := assignedUnit(func(*logv1.Assignment) {}), uint64(0)
	u.Observe(1, Report{
		Instance: firstInstance, Liveness: Down, RunGeneration: 1, SpecGeneration: 1,
		Exit: &Exit{Code: 137, Reason: "HostRestarted", Message: "its host was restarted"},
	})
	a := u.planOnce(&ids)
	if a == nil || a.Verb != Build {
		t.Errorf("it is not started again: %+v", a)
	}
	if o := u.Observation(); o.Failures != 0 || o.LastFailure != nil || o.Phase == logv1.Phase_PHASE_FAILED {
		t.Errorf("its host's restart counts as its own failure: %v", o)
	}
}

func TestRemoveUnlessRunKeepsVMThatRan(t *testing.T) {
	for name, c := range map[string]struct {
		seen Report
		goes bool
	}{
		"nothing is there":   {Report{}, true},
		"it never ran":       {Report{Instance: firstInstance, Liveness: Down, NeverRun: true, Exit: &Exit{Code: 1, Reason: "StartFailed"}}, true},
		"it has run":         {Report{Instance: firstInstance, Liveness: Down, Exit: &Exit{Code: 1, Reason: "Exited"}}, false},
		"it is just started": {Report{Instance: firstInstance, Liveness: Alive, Lease: logv1.LeaseClass_LEASE_CLASS_NONE}, false},
	} {
		u, ids := assignedUnit(func(a *logv1.Assignment) {
			a.Remove, a.UnlessRun, a.Disposal = true, true, &logv1.Disposal{All: true}
		}), uint64(0)
		c.seen.RunGeneration, c.seen.SpecGeneration = 1, 1
		u.Observe(1, c.seen)
		a := u.planOnce(&ids)
		if got := a != nil && a.Verb == Remove; got != c.goes {
			t.Errorf("%s: ordered %+v", name, a)
		}
		if o := u.Observation(); o.NeverRun != c.goes {
			t.Errorf("%s: it reports never_run %t", name, o.NeverRun)
		}
	}
}
