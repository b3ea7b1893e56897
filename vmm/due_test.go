package vmm

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// maxActionsAtOnce is more than any event may cause.
const maxActionsAtOnce = 10

// randomRig is a Unit that gets random events.
type randomRig struct {
	*Unit
	t             *rapid.T
	now           int64
	plannedAt     int64 // when planAll was last called
	leaseDeadline int64
	lastID        uint64
	issued        []Action // by the last planAll
	unanswered    []Action // the oldest first
}

// checkAfterRandomEvents calls check after each event of random sequences. Before each call, the unit has planned
// until it had no action left, and a random part of the time until Due has passed.
func checkAfterRandomEvents(t *testing.T, check func(*rapid.T, *randomRig)) {
	rapid.Check(t, func(t *rapid.T) {
		r := &randomRig{Unit: NewUnit("u1"), t: t, now: 1000 * second}
		for range rapid.IntRange(5, 60).Draw(t, "events") {
			r.applyEvent()
			r.planAll()
			r.waitUntilBeforeDue()
			check(t, r)
		}
	})
}

func TestPlanRunsOutOfActions(t *testing.T) {
	checkAfterRandomEvents(t, func(t *rapid.T, r *randomRig) {
		if len(r.issued) >= maxActionsAtOnce {
			t.Fatalf("one event has caused the actions %v, want fewer than %d", r.issued, maxActionsAtOnce)
		}
	})
}

func TestUnitWithoutActionIsDueInTheFuture(t *testing.T) {
	checkAfterRandomEvents(t, func(t *rapid.T, r *randomRig) {
		if r.Due() <= r.plannedAt {
			t.Fatalf("the unit is due at %d ns, want a time after its last Plan at %d ns", r.Due(), r.plannedAt)
		}
	})
}

func TestPlanBeforeDueChangesNothing(t *testing.T) {
	checkAfterRandomEvents(t, func(t *rapid.T, r *randomRig) {
		earlyBy := r.Due() - r.now
		want := r.Observation()

		if action := r.planOnce(); action != nil {
			t.Fatalf("a Plan %d ns before Due has returned %v, want no action", earlyBy, action.Verb)
		}
		if got := r.Observation(); !proto.Equal(got, want) {
			t.Fatalf("a Plan %d ns before Due has changed the observation\n got: %v\nwant: %v", earlyBy, got, want)
		}
	})
}

func (r *randomRig) planOnce() *Action {
	return r.Plan(r.now, Context{
		Host:     shim.Host{ID: "1", Boot: "b", Epoch: 1},
		Deadline: func(uint32) int64 { return r.leaseDeadline },
		NextID: func() uint64 {
			r.lastID++
			return r.lastID
		},
	})
}

// planAll plans until there is no action left, or until there were maxActionsAtOnce.
func (r *randomRig) planAll() {
	r.plannedAt = r.now
	r.issued = nil
	for range maxActionsAtOnce {
		action := r.planOnce()
		if action == nil {
			return
		}
		r.issued = append(r.issued, *action)
		r.unanswered = append(r.unanswered, *action)
	}
}

func (r *randomRig) waitUntilBeforeDue() {
	until := min(r.Due(), r.now+300*second)
	if until > r.now {
		r.now = rapid.Int64Range(r.now, until-1).Draw(r.t, "time before due")
	}
}

func (r *randomRig) applyEvent() {
	weightedEvents := []string{"assign", "report", "report", "answer", "answer", "renew", "wait", "wait", "wait"}

	switch rapid.SampledFrom(weightedEvents).Draw(r.t, "event") {
	case "assign":
		r.Want = r.drawAssignment()
	case "report":
		r.Observe(r.now, r.drawReport())
	case "answer":
		r.answerOldestAction()
	case "renew":
		r.leaseDeadline = r.now + rapid.Int64Range(0, 20).Draw(r.t, "seconds of lease")*second
	case "wait":
		r.now += rapid.Int64Range(0, 200).Draw(r.t, "quarter seconds") * second / 4
	}
}

// drawOneIn returns true in about one of n calls.
func (r *randomRig) drawOneIn(n int, label string) bool {
	return rapid.IntRange(0, n-1).Draw(r.t, label) == 0
}

// drawAssignment returns nil for a VM that is not assigned.
func (r *randomRig) drawAssignment() *logv1.Assignment {
	if r.drawOneIn(6, "unassigned") {
		return nil
	}

	weightedClasses := []logv1.LeaseClass{shortLease.class, shortLease.class, noLease.class}
	return &logv1.Assignment{
		Uid:              r.UID,
		Incarnation:      &logv1.Incarnation{Generation: 1, Index: rapid.Uint64Range(7, 8).Draw(r.t, "incarnation")},
		Run:              !r.drawOneIn(4, "stopped"),
		RunGeneration:    rapid.Uint32Range(1, 3).Draw(r.t, "run generation"),
		Remove:           r.drawOneIn(6, "remove"),
		Lease:            rapid.SampledFrom(weightedClasses).Draw(r.t, "lease class"),
		LeaseMs:          shortLease.ms,
		SpecGeneration:   rapid.Uint32Range(1, 2).Draw(r.t, "spec generation"),
		RestartWhenBuilt: rapid.Bool().Draw(r.t, "restart when built"),
		Spec: &blixardv1.VMSpec{
			StopGrace:     blixardv1.Milliseconds(5000),
			RestartPolicy: blixardv1.RestartPolicy(rapid.IntRange(1, 3).Draw(r.t, "restart policy")),
		},
	}
}

func (r *randomRig) drawReport() Report {
	report := Report{
		Instance:      r.Instance(),
		Liveness:      Liveness(rapid.IntRange(0, 2).Draw(r.t, "liveness")),
		RunGeneration: r.runGeneration,
	}
	if report.Liveness == Alive {
		report.Ready = rapid.Bool().Draw(r.t, "ready")
		report.Lease = shortLease.class
		report.LeaseMs = shortLease.ms
		report.Epoch = 1
	}
	return report
}

func (r *randomRig) answerOldestAction() {
	if len(r.unanswered) == 0 {
		return
	}

	err := rapid.SampledFrom([]string{"", "", "failed"}).Draw(r.t, "error")
	r.Finish(r.now, Done{Action: r.unanswered[0].ID, UID: r.UID, Err: err})
	r.unanswered = r.unanswered[1:]
}
