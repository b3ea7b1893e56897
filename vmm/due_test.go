package vmm

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// After any sequence of events, once Plan returns nil, a Plan before Due returns nil and leaves the
// status unchanged.
func TestPlanBeforeDueChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const (
			short = logv1.LeaseClass_LEASE_CLASS_SHORT
			none  = logv1.LeaseClass_LEASE_CLASS_NONE
		)
		u := NewUnit("u1")
		now := 1000 * int64(second)
		ids := uint64(0)
		deadline := int64(0)
		context := Context{
			Host:     shim.Host{ID: "1", Boot: "b", Epoch: 1},
			Deadline: func(uint32) int64 { return deadline },
			NextID:   func() uint64 { ids++; return ids },
		}
		var open []Action
		for range rapid.IntRange(5, 60).Draw(t, "events") {
			switch rapid.SampledFrom([]string{"want", "see", "see", "done", "done", "lease", "wait", "wait", "wait"}).Draw(t, "event") {
			case "want":
				if rapid.IntRange(0, 5).Draw(t, "nothing") == 0 {
					u.Want = nil
					break
				}
				u.Want = &logv1.Assignment{
					Uid: "u1", Incarnation: &logv1.Incarnation{Generation: 1, Index: rapid.Uint64Range(7, 8).Draw(t, "incarnation")},
					Run: rapid.IntRange(0, 3).Draw(t, "run") > 0, RunGeneration: rapid.Uint32Range(1, 3).Draw(t, "generation"),
					Remove: rapid.IntRange(0, 5).Draw(t, "remove") == 0,
					Lease:  rapid.SampledFrom([]logv1.LeaseClass{short, short, none}).Draw(t, "class"), LeaseMs: 15000,
					SpecGeneration: rapid.Uint32Range(1, 2).Draw(t, "spec"), RestartWhenBuilt: rapid.Bool().Draw(t, "renew"),
					Spec: &blixardv1.VMSpec{
						StopGrace: blixardv1.Milliseconds(5000), RestartPolicy: blixardv1.RestartPolicy(rapid.IntRange(1, 3).Draw(t, "policy")),
					},
				}
			case "see":
				r := Report{Instance: u.Instance(), Liveness: Liveness(rapid.IntRange(0, 2).Draw(t, "liveness"))}
				r.RunGeneration = u.runGeneration
				if r.Liveness == Alive {
					r.Ready = rapid.Bool().Draw(t, "ready")
					r.Lease = short
					r.LeaseMs = 15000
					r.Epoch = 1
				}
				u.Observe(now, r)
			case "done":
				if len(open) > 0 {
					u.Finish(now, Done{Action: open[0].ID, UID: "u1", Err: rapid.SampledFrom([]string{"", "", "no"}).Draw(t, "err")})
					open = open[1:]
				}
			case "lease":
				deadline = now + rapid.Int64Range(0, 20).Draw(t, "left")*second
			case "wait":
				now += rapid.Int64Range(0, 200).Draw(t, "seconds") * second / 4
			}
			settled := false
			for range 10 {
				a := u.Plan(now, context)
				if settled = a == nil; settled {
					break
				}
				open = append(open, *a)
			}
			if !settled {
				t.Fatalf("it never has enough: %v", open)
			}
			until := min(u.Due(), now+300*second)
			if until <= now {
				t.Fatalf("it is due %d ns ago", now-u.Due())
			}
			output := u.Observation()
			now = rapid.Int64Range(now, until-1).Draw(t, "then")
			if a := u.Plan(now, context); a != nil || !proto.Equal(u.Observation(), output) {
				t.Fatalf("%d ns before it was due: %v, says %v, said %v", until-now, a, u.Observation(), output)
			}
		}
	})
}
