package rehearse

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Copy is the forecast for a copy of a replicated volume on a drained host.
type Copy struct {
	Volume string
	// From is the name of the drained host, and To that of the replacement's host or "".
	From, To string
	// Leaves is set if the other hosts would have all copies that the volume needs.
	Leaves bool
}

// DrainCopies rehearses a drain of several hosts without changing the cluster, and predicts where their
// copies of replicated volumes would move.
func DrainCopies(frozen *cluster.State, nodes []*logv1.Node) (list []Copy) {
	r := New(frozen)
	r.drain(nodes)

	// The writer of a volume is replaced only when its VM has left. A fence moves the VM without reports of the hosts.
	r.lose(nodes, map[uint64]int64{})

	// Several copies of a volume may leave, and each gets a replacement of its own.
	assigned := map[string]int{} // the number of replacements in list, by volume
	for _, node := range nodes {
		for _, before := range volumesOn(frozen, node) {
			if before.Replication == nil {
				continue
			}

			remaining, replacements := r.hostsAfterDrain(before)
			forecast := Copy{Volume: before.Name, From: node.Name, Leaves: len(remaining) >= copies.Wanted(before)}
			if next := assigned[before.Name]; forecast.Leaves && next < len(replacements) {
				forecast.To = r.state.Node(replacements[next]).GetName()
				assigned[before.Name]++
			}
			list = append(list, forecast)
		}
	}
	return list
}

// drain cordons all nodes and then drains them, so that no VM moves from one of them to another.
func (r *Rehearsal) drain(nodes []*logv1.Node) {
	for _, n := range nodes {
		r.apply(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: n.Name, Cordoned: true}}})
	}
	for _, n := range nodes {
		r.apply(&logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: n.Name}}})
	}
	for r.state.NeedsPlaceOp() {
		r.apply(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{}}})
	}
}

// hostsAfterDrain returns the hosts that have a copy of a volume in the rehearsal and are not drained.
// replacements are those of them that had no in-sync copy before.
func (r *Rehearsal) hostsAfterDrain(before *logv1.ClusterVolume) (remaining, replacements []uint64) {
	inSyncBefore := copies.InSyncHosts(before)
	for _, id := range hostsOf(r.state.Volume(before.Name)) {
		if r.state.Node(id).GetDrain() != nil {
			continue
		}
		remaining = append(remaining, id)
		if !slices.Contains(inSyncBefore, id) {
			replacements = append(replacements, id)
		}
	}
	return remaining, replacements
}

// hostsOf returns the hosts of a volume's writer and mirrors.
func hostsOf(v *logv1.ClusterVolume) []uint64 {
	nodes := []uint64{v.GetNodeId()}
	for _, c := range v.GetCopies() {
		if c.GetMirror() != nil {
			nodes = append(nodes, c.NodeId)
		}
	}
	return nodes
}
