package rollout

import (
	"errors"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestFailedProgramEndsOnlySomeRollouts(t *testing.T) {
	for name, test := range map[string]struct {
		isStrict, hadWorked bool
		condition           Condition
		reason              vocab.VMReason
		continues           bool
	}{
		"compose up starts the other services": {condition: Started, reason: vocab.Exited, continues: true},
		"a deploy ends":                        {condition: Started, reason: vocab.Exited, isStrict: true},
		"another service needs its health":     {condition: Healthy, reason: vocab.Exited},
		"the program was not started":          {condition: Started, reason: vocab.PortTaken},
		"the earlier version had worked":       {condition: Started, reason: vocab.Exited, hadWorked: true},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := newFake(t, 1)
			if test.hadWorked {
				cluster.expect(shop(service("worker", "worker:1")), Options{}, "+data +worker up:worker")
			}
			web := service("web", "web:1")
			web.DependsOn = []Dependency{{Service: "worker", Condition: test.condition}}
			plan, err := NewPlan(shop(web, service("worker", "worker:2")), &cluster.Cluster, Options{AllowFailedPrograms: !test.isStrict})
			if err != nil {
				t.Fatal(err)
			}

			failure := cluster.runWithFailingVM(plan, "worker", test.reason)
			hasWeb := named(cluster.VMs, "web") != nil
			if hasWeb != test.continues || (failure == nil) != test.continues {
				t.Errorf("web exists: %t; the failure is %v", hasWeb, failure)
			}
		})
	}
}

// runWithFailingVM executes a plan until its end or its failure, and refuses each wait for the start of one VM.
func (c *fake) runWithFailingVM(plan *Plan, name string, reason vocab.VMReason) *Error {
	r := New(plan)
	for res := (Result{}); ; {
		req := r.Next(res).Request
		if req == nil || r.Failure != nil {
			return r.Failure
		}

		res = Result{NowMs: res.NowMs + 1000}
		c.answer(req, &res)
		wait, _ := req.(*blixardv1.WaitVMRequest)
		if wait.GetName() == name && wait.Condition == blixardv1.VMCondition_VM_CONDITION_BOOTED {
			res.VM.Status = &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_FAILED, Reason: string(reason)}
			res.Err = errors.New("the VM has failed")
		}
	}
}
