package drill

import (
	"fmt"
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
	n := &w.Newest
	node := view.Node(m.ID)
	f := &forecast{Loss: rehearse.NewBaseline(view, node).Lose(node), host: m.ID, placedOn: map[string]string{}}
	others := w.describeOthers(m.ID)
	f.isOutdated = view.Revision() != n.Index
	world.Observe(w.World, func(world.EntryApplied) {
		if n.Nodes[m.ID].GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE {
			f.isOutdated = f.isOutdated || w.describeOthers(m.ID) != others
		}
		for _, c := range n.ChangedVMs {
			if p := c.New.GetPlacement(); p != nil && p.NodeId != m.ID && f.placedOn[c.Name] == "" {
				f.placedOn[c.Name] = p.Node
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

// compare waits for the host's fence, which is due at end, and then checks each VM of the forecast.
func (f *forecast) compare(w *env, end int64) {
	n := &w.Newest
	w.expect(failsOver, time.Duration(end-w.Now)+roundTrips, "the lost host is not fenced", func() bool {
		return n.Nodes[f.host].Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE && !n.Meta.PlaceMore
	})
	if f.isOutdated || w.IsOver() {
		return
	}
	if !f.Quorum {
		w.FailRun(lossAsForecast, "the servers have fenced the host, and the forecast has no quorum\n%s", w.DescribeNodes())
		return
	}
	for _, vm := range f.VMs {
		is := n.VMs[vm.Name]
		host := f.placedOn[vm.Name]
		isThere := is.GetPlacement().GetNodeId() == f.host
		if isThere && vm.To != "" && vm.Delay > int64(w.failoverTime(w.ByID(f.host))) {
			continue // the VM has a long lease
		}
		w.CountEvent("DrillForecast")
		runs := vm.Fate == rehearse.Restarts || vm.Fate == rehearse.RestartsEmpty
		if host != vm.To || runs && host == "" {
			w.FailRun(lossAsForecast, "the forecast is %+v, and the VM has the placement %v and the status %v\n%s",
				vm, is.GetPlacement(), is.GetStatus(), w.DescribeNodes())
		}
	}
}
