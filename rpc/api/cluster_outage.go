package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

// withoutStalePhase returns n, which is no longer shown as ready if this server has no quorum. Only a
// leader records that a node does not respond.
func withoutStalePhase(st core.Status, n *blixardv1.Node) *blixardv1.Node {
	if !st.Quorum && n.Name != st.Identity.Name && n.Status.Phase == blixardv1.NodePhase_NODE_PHASE_READY {
		n.Status.Phase = blixardv1.NodePhase_NODE_PHASE_UNKNOWN
	}
	return n
}

// describeOutage adds to the status of a node without a quorum which servers don't respond, and the way out.
func (s clusterService) describeOutage(ctx context.Context, status *blixardv1.ClusterStatus) {
	st := s.store.Status()
	if status.Quorum || st.Identity.ClusterID == "" || st.Removed || st.Wait != 0 || !st.Identity.Server && st.Refusal != "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(st.Servers), func(n *logv1.Node) bool { return n.Id == st.Identity.ID })
	responding, subjects := backend.Responding(ctx, s.tls, others)
	for i, r := range subjects {
		if n := responding[i]; r.Kind == mtls.Server && r.Cluster == st.Identity.ClusterID && r.Generation > st.Identity.Generation {
			status.Message = fmt.Sprintf("The cluster was restored, and %s belongs to the new one. Run 'blixard cluster rejoin %s' on %s. "+
				"A machine that joined after the backup runs the line from 'blixard node invite' instead.",
				n.Name, n.Address, st.Identity.Name)
			return
		}
	}
	var missing []string
	voters := 0
	missingVoters := 0
	for _, n := range st.Servers {
		isMissing := n.Id != st.Identity.ID && !slices.Contains(responding, n)
		if isMissing {
			missing = append(missing, n.Name)
		}
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			voters++
			if isMissing {
				missingVoters++
			}
		}
	}
	for _, n := range status.Nodes {
		withoutStalePhase(st, n)
		if slices.Contains(missing, n.Name) && n.Status.Phase == blixardv1.NodePhase_NODE_PHASE_UNKNOWN {
			n.Status.Phase = blixardv1.NodePhase_NODE_PHASE_UNREACHABLE
		}
	}
	if len(missing) == 0 {
		return
	}
	status.Message += " These servers don't respond: " + strings.Join(missing, ", ") + "."
	if voters > 0 && 2*(voters-missingVoters) <= voters {
		status.Message += " " + describeWayOut(st.Identity, responding)
	}
}

// describeWayOut returns how to restore a cluster that has lost its quorum. others are the other servers that respond.
func describeWayOut(self core.Identity, others []*logv1.Node) string {
	advice := "If they will never return, restore the cluster from a backup: 'blixard cluster restore FILE'."
	if self.Server {
		advice = fmt.Sprintf("If they will never return, restore the cluster as root on %s: run 'blixard cluster restore --own-state'.", self.Name)
	}
	if len(others) > 0 {
		advice += " Before the restore, stop the daemon on " + strings.Join(resource.Each(others, (*logv1.Node).GetName), ", ") + ": blixard down --keep-vms."
	}
	return advice + " If the cluster was restored on another machine, don't restore it again: run the rejoin command that the restore printed."
}
