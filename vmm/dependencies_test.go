package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

var healthyDatabase = &blixardv1.Dependency{Name: "shop/db", Condition: blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY}

// waitingRig returns a built VM that has just asked for the status of its dependencies.
func waitingRig(t *testing.T) *rig {
	r := newRig(t)
	r.Want.Spec.StartAfter = []*blixardv1.Dependency{healthyDatabase}
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions()
	return r
}

func TestVMStartsAfterItsDependencies(t *testing.T) {
	r := waitingRig(t)
	r.SetDependencyStatus(r.now, r.now, &logv1.DependencyStatus{Awaited: healthyDatabase})
	r.SetDependencyStatus(r.now, r.now-1, &logv1.DependencyStatus{}) // for an earlier start
	r.wantActions()
	r.wantStatus(pending, vocab.Waiting, "shop/db to be healthy")

	r.SetDependencyStatus(r.now, r.now, &logv1.DependencyStatus{})
	r.wantActions(Start)
	wantEqual(t, r.AwaitsDependencyStatus(), false)
}

func TestWaitForDependenciesHasALimit(t *testing.T) {
	waitingRig(t).wantActionsAfter(dependencyTimeout, Start)

	r := waitingRig(t)
	for range extendedDependencyTimeout / dependencyTimeout {
		r.wantActions()
		r.now += dependencyTimeout
		r.SetDependencyStatus(r.now, r.now, &logv1.DependencyStatus{Awaited: healthyDatabase, Extended: true})
	}
	r.wantActions(Start)
}

func TestOnlyFirstStartOfARunWaits(t *testing.T) {
	waitsAfter := map[vocab.VMReason]bool{
		vocab.HostRestarted: true, vocab.HostShutdown: true, vocab.Lapsed: true,
		vocab.Crashed: false, vocab.Rebooted: false,
	}
	for reason, waits := range waitsAfter {
		t.Run(string(reason), func(t *testing.T) {
			r := runningRig(t)
			r.Want.Spec.StartAfter = []*blixardv1.Dependency{healthyDatabase}
			r.endGuest(&Exit{Code: 1, Reason: reason})
			r.wantActions()
			wantEqual(t, r.AwaitsDependencyStatus(), waits)
			if !waits {
				r.now += rebootPause
				r.wantActions(Start)
			}
		})
	}
}

func TestVMThatReturnsToItsHostWaitsAgain(t *testing.T) {
	r := waitingRig(t)
	r.now += dependencyTimeout
	r.Want.Incarnation = &logv1.Incarnation{Generation: r.Want.Incarnation.Generation, Index: r.Want.Incarnation.Index + 1}
	wantEqual(t, r.waitsForDependencies(r.now), true)
}
