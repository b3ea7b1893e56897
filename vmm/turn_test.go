package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

var healthyDatabase = &blixardv1.Dependency{Name: "shop/db", Condition: blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY}

// waitingRig returns a built VM that has just asked for its turn.
func waitingRig(t *testing.T) *rig {
	r := newRig(t)
	r.Want.Spec.StartAfter = []*blixardv1.Dependency{healthyDatabase}
	r.wantOrders(Build)
	r.finishOrder(Build, "")
	r.wantOrders()
	return r
}

func TestVMStartsAtItsTurn(t *testing.T) {
	r := waitingRig(t)
	r.TakeTurn(r.now, r.now, &logv1.Turn{Awaited: healthyDatabase})
	r.TakeTurn(r.now, r.now-1, &logv1.Turn{}) // for an earlier start
	r.wantOrders()
	r.wantStatus(pending, vocab.Waiting, "shop/db to be healthy")

	r.TakeTurn(r.now, r.now, &logv1.Turn{})
	r.wantOrders(Start)
	wantEqual(t, r.AwaitsTurn(), false)
}

func TestWaitForDependenciesHasALimit(t *testing.T) {
	waitingRig(t).wantOrdersAfter(turnLimit, Start)

	r := waitingRig(t)
	for range extendedTurnLimit / turnLimit {
		r.wantOrders()
		r.now += turnLimit
		r.TakeTurn(r.now, r.now, &logv1.Turn{Awaited: healthyDatabase, Extended: true})
	}
	r.wantOrders(Start)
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
			r.wantOrders()
			wantEqual(t, r.AwaitsTurn(), waits)
			if !waits {
				r.now += rebootPause
				r.wantOrders(Start)
			}
		})
	}
}

func TestVMThatReturnsToItsHostWaitsAgain(t *testing.T) {
	r := waitingRig(t)
	r.now += turnLimit
	r.Want.Incarnation = &logv1.Incarnation{Generation: r.Want.Incarnation.Generation, Index: r.Want.Incarnation.Index + 1}
	wantEqual(t, r.waitsForTurn(r.now), true)
}
