package drill

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/rehearse"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// forecast is the rehearsal of a host's loss, and what has happened since.
type forecast struct {
	*rehearse.Loss
	host uint64
	// placedOn has the name of the first other host of each VM.
	placedOn map[string]string
	// isOutdated is set if something else has changed a placement or the health of a host before the fence.
	isOutdated bool
}

// forecastLoss rehearses the loss of a host on the leader's state.
func (w *env) forecastLoss(m *world.Machine) *forecast {
	view := w.Leader().Daemon.Node.View()
	node := view.Node(m.ID)
	f := &forecast{
		Loss:       rehearse.NewBaseline(view, node).Lose(node),
		host:       m.ID,
		placedOn:   map[string]string{},
		isOutdated: view.Revision() != w.Newest.Index,
	}

	// The next host of such a VM must get its system from the cluster, and neither from a build nor from the user.
	world.Observe(w.World, func(e world.SystemMissed) {
		vm := w.Newest.VMByUID(e.UID)
		wasPromised := slices.ContainsFunc(f.VMs, func(told rehearse.VM) bool {
			return told.Name == vm.GetName() && (told.Fate == rehearse.Restarts || told.Fate == rehearse.RestartsEmpty)
		})
		if wasPromised && !f.isOutdated && slices.Equal(w.StillBroken, []*world.Machine{m}) && vm.Runner != nil {
			w.FailRun(lossAsForecast, "the forecast is %+v, and the next host of %s can't copy its system", f.VMs, vm.Name)
		}
	})

	others := w.describeOthers(m.ID)
	world.Observe(w.World, func(world.EntryApplied) {
		isBeforeFence := w.Newest.Nodes[m.ID].GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
		if isBeforeFence && w.describeOthers(m.ID) != others {
			f.isOutdated = true
		}

		for _, change := range w.Newest.ChangedVMs {
			placement := change.New.GetPlacement()
			isElsewhere := placement != nil && placement.NodeId != m.ID
			if isElsewhere && f.placedOn[change.Name] == "" {
				f.placedOn[change.Name] = placement.Node
			}
		}
	})
	return f
}

// describeOthers returns the health and the load of all hosts except one.
func (w *env) describeOthers(except uint64) (text string) {
	for _, n := range world.SortedValues(w.Newest.Nodes) {
		if h := n.Host; h != nil && n.Id != except {
			text += fmt.Sprintln(n.Id, h.Suspect, h.Epoch, h.EpochState, h.Instances, h.Allocated.GetVcpus(), h.Allocated.GetMemoryMib())
		}
	}
	return text
}

// movesVM reports whether the forecast gives another host to a VM within a time after the loss.
func (f *forecast) movesVM(within time.Duration) bool {
	return slices.ContainsFunc(f.VMs, func(vm rehearse.VM) bool { return vm.To != "" && vm.Delay <= int64(within) })
}

// compare checks each VM of the forecast. If one is to move, compare first waits for the host's fence, which is due at end.
func (f *forecast) compare(w *env, end int64) {
	isFenced := func() bool {
		return w.Newest.Nodes[f.host].Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE && !w.Newest.Meta.PlaceMore
	}
	w.RunUntil(w.until(end)+roundTrips, isFenced)
	if !isFenced() {
		if !f.isOutdated && f.movesVM(w.failoverTime(w.ByID(f.host))) {
			w.FailRun(failsOver, "the forecast is %+v, and the lost host is not fenced\n%s", f.VMs, w.DescribeNodes())
		}
		return
	}
	if f.isOutdated || w.IsOver() {
		return
	}
	if !f.Quorum {
		w.FailRun(lossAsForecast, "the servers have fenced the host, and the forecast has no quorum\n%s", w.DescribeNodes())
		return
	}

	for _, expected := range f.VMs {
		actual := w.Newest.VMs[expected.Name]
		hasYetToMove := actual.GetPlacement().GetNodeId() == f.host && expected.To != ""
		if hasYetToMove && expected.Delay > int64(w.failoverTime(w.ByID(f.host))) {
			continue // the VM has a long lease
		}

		w.CountEvent("DrillForecast")
		newHost := f.placedOn[expected.Name]
		shouldRun := expected.Fate == rehearse.Restarts || expected.Fate == rehearse.RestartsEmpty
		lacksHost := shouldRun && newHost == ""
		if newHost != expected.To || lacksHost {
			w.FailRun(lossAsForecast, "the forecast is %+v, and the VM has the placement %v and the status %v\n%s",
				expected, actual.GetPlacement(), actual.GetStatus(), w.DescribeNodes())
		}
	}
}
