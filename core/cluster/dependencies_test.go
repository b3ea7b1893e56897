package cluster

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	untilStarted   = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_STARTED
	untilHealthy   = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY
	untilCompleted = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED
)

func startsAfter(name string, condition blixardv1.DependencyCondition) fields {
	return fields{"StartAfter": []*blixardv1.Dependency{{Name: name, Condition: condition}}}
}

// wantAwaited checks which dependency the VM web waits for. "" stands for none.
func (s *scene) wantAwaited(want string) *logv1.DependencyStatus {
	s.t.Helper()
	status := s.DependencyStatusOf(s.VM("web"), func(*logv1.VM) bool { return true })
	if got := status.Awaited.GetName(); got != want {
		s.t.Errorf("web waits for %q, want %q", got, want)
	}
	return status
}

func TestVMWaitsForTheConditionOfItsDependency(t *testing.T) {
	asUnhealthy := fields{"Replica": logv1.ReplicaState_REPLICA_STATE_FALLBACK, "Health": logv1.HealthState_HEALTH_STATE_UNHEALTHY}
	for name, c := range map[string]struct {
		condition blixardv1.DependencyCondition
		observed  fields
		awaited   string
	}{
		"started, before the dependency listens": {untilStarted, asStartingReplica, "db"},
		"started, and unhealthy":                 {untilStarted, asUnhealthy, ""},
		"healthy, and unhealthy":                 {untilHealthy, asUnhealthy, "db"},
		"healthy":                                {untilHealthy, asServing, ""},
		"healthy, in a crash loop":               {untilHealthy, fields{"Phase": logv1.Phase_PHASE_FAILED, "Failures": 9}, ""},
		"completed, while the dependency runs":   {untilCompleted, asServing, "db"},
		"completed":                              {untilCompleted, fields{"Phase": vmStopped, "Finished": true}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, "ant")
			s.addVM("db-1", replicaSpec("db"))
			s.addVM("web", statelessSpec(startsAfter("db", c.condition)))
			s.wantAwaited("db")

			s.observe("db-1", c.observed)
			s.wantAwaited(c.awaited)
		})
	}
}

func TestVMDoesNotWaitForWhatNeedsAUser(t *testing.T) {
	for name, prepare := range map[string]func(*scene){
		"missing":     func(*scene) {},
		"unplaceable": func(s *scene) { s.addVM("db", statelessSpec(fields{"Require": map[string]string{"gpu": "yes"}})) },
		"cycle":       func(s *scene) { s.addVM("db", statelessSpec(startsAfter("web", untilStarted))) },
		"stopped": func(s *scene) {
			s.addVM("db", statelessSpec())
			s.accept(&logv1.PowerOp{Name: "db"})
		},
		"deleted": func(s *scene) {
			s.addVM("db", statelessSpec())
			s.accept(&logv1.DeleteVMOp{Name: "db"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, "ant")
			s.addVM("web", statelessSpec(startsAfter("db", untilHealthy)))
			prepare(s)
			s.wantAwaited("")
		})
	}
}

func TestOneReadyReplicaEndsTheWait(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("db-1", replicaSpec("db"))
	s.addVM("db-2", replicaSpec("db"))
	s.addVM("web", statelessSpec(startsAfter("db", untilHealthy)))
	s.observe("db-2", asServing)
	s.wantAwaited("")
}

func TestVMWaitsForTheDependenciesOfAFinishedJob(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("db", statelessSpec())
	s.addVM("migrate", statelessSpec(startsAfter("db", untilHealthy)))
	s.addVM("web", statelessSpec(startsAfter("migrate", untilCompleted)))

	s.observe("migrate", fields{"Phase": logv1.Phase_PHASE_PENDING, "Reason": string(vocab.Waiting)})
	wantFields(t, s.wantAwaited("migrate"), fields{"Extended": true})
	s.observe("migrate", fields{"Phase": vmStopped, "Finished": true})
	wantFields(t, s.wantAwaited("db"), fields{"Extended": false})
	s.observe("db")
	s.wantAwaited("")
}

func TestWaitForARestoreIsNotExtendedWhileItIsStuck(t *testing.T) {
	cordonAll := func(s *scene) {
		s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
		s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})
	}
	silenceItsHost := func(s *scene) {
		s.accept(s.populateOp("store"))
		s.suspect(s.Volume("store").Node, true)
	}

	for name, obstruct := range map[string]func(*scene){"no host fits": cordonAll, "its host does not respond": silenceItsHost} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, "ant", "bee")
			s.accept(volumeOp("store", 30, "ant"))
			s.runVM("db", statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "store"}}}))
			s.addVM("web", statelessSpec(startsAfter("db", untilStarted)))

			s = s.recovered("store")
			wantFields(t, s.wantAwaited("db"), fields{"Extended": true})

			obstruct(s)
			wantFields(t, s.wantAwaited("db"), fields{"Extended": false})
		})
	}
}

func TestVMDoesNotWaitForTheLostHostOfAnOptionalDependency(t *testing.T) {
	for isOptional, awaited := range map[bool]string{false: "db", true: ""} {
		s := newScene(t, "ant")
		s.addVM("db", statelessSpec(boundToHost))
		s.addVM("web", statelessSpec(fields{"StartAfter": []*blixardv1.Dependency{{Name: "db", Optional: isOptional}}}))
		s.suspect("ant", true)
		s.wantAwaited(awaited)
	}
}
