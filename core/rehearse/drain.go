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
	for _, n := range nodes {
		r.apply(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: n.Name, Cordoned: true}}})
	}
	for _, n := range nodes {
		r.apply(&logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: n.Name}}})
	}
	for r.state.NeedsPlaceOp() {
		r.apply(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{}}})
	}

	// The writer of a volume is replaced only when its VM has left. A fence moves the VM without reports of the hosts.
	r.lose(nodes, map[uint64]int64{})

	named := map[string]int{} // by volume: the replacements in list
	for _, n := range nodes {
		for _, was := range volumesOn(frozen, n) {
			if was.Replication == nil {
				continue
			}

			hosts := slices.DeleteFunc(hostsOf(r.state.Volume(was.Name)), func(id uint64) bool { return r.state.Node(id).GetDrain() != nil })
			added := slices.DeleteFunc(slices.Clone(hosts), func(id uint64) bool { return slices.Contains(copies.InSyncHosts(was), id) })
			c := Copy{Volume: was.Name, From: n.Name, Leaves: len(hosts) >= copies.Wanted(was)}
			if i := named[was.Name]; i < len(added) && c.Leaves {
				c.To = r.state.Node(added[i]).GetName()
				named[was.Name] = i + 1
			}
			list = append(list, c)
		}
	}
	return list
}

// hostsOf returns the hosts of a volume's writer and mirrors.
func hostsOf(v *logv1.ClusterVolume) []uint64 {
	nodes := []uint64{v.GetNodeId()}
	for _, c := range v.GetCopies() {
		if c.Mirror != nil {
			nodes = append(nodes, c.NodeId)
		}
	}
	return nodes
}
