package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

// withoutStalePhase returns n, which is no longer shown as ready if this server has no quorum. Only a
// leader records that a node does not respond.
func withoutStalePhase(st core.Status, n *blixardv1.Node) *blixardv1.Node {
	isOther := n.Name != st.Identity.Name
	isShownReady := n.Status.Phase == blixardv1.NodePhase_NODE_PHASE_READY
	if !st.Quorum && isOther && isShownReady {
		n.Status.Phase = blixardv1.NodePhase_NODE_PHASE_UNKNOWN
	}
	return n
}

// describeOutage adds to the status of a node without a quorum which servers don't respond, and the way out.
func (s clusterService) describeOutage(ctx context.Context, status *blixardv1.ClusterStatus) {
	st := s.store.Status()
	if status.Quorum || hasOwnProblem(st) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	self := st.Identity
	others := slices.DeleteFunc(slices.Clone(st.Servers), func(n *logv1.Node) bool { return n.Id == self.ID })
	responding, subjects := backend.Responding(ctx, s.tls, others)

	for i, subject := range subjects {
		isOurServer := subject.Kind == mtls.Server && subject.Cluster == self.ClusterID
		if isOurServer && subject.Generation > self.Generation {
			status.Message = fmt.Sprintf("The cluster was restored, and %s belongs to the new one. Run 'blixard cluster rejoin %s' on %s. "+
				"A machine that joined after the backup runs the line from 'blixard node invite' instead.",
				responding[i].Name, advice.Word(responding[i].Address), self.Name)
			return
		}
	}

	missing := slices.DeleteFunc(slices.Clone(others), func(n *logv1.Node) bool { return slices.Contains(responding, n) })
	missingNames := resource.Each(missing, (*logv1.Node).GetName)
	for _, node := range status.Nodes {
		withoutStalePhase(st, node)
		if slices.Contains(missingNames, node.Name) && node.Status.Phase == blixardv1.NodePhase_NODE_PHASE_UNKNOWN {
			node.Status.Phase = blixardv1.NodePhase_NODE_PHASE_UNREACHABLE
		}
	}
	if len(missing) == 0 {
		return
	}

	status.Message += " These servers don't respond: " + strings.Join(missingNames, ", ") + "."
	voters := countVoters(st.Servers)
	majorityResponds := 2*(voters-countVoters(missing)) > voters
	if voters > 0 && !majorityResponds {
		status.Message += " " + describeWayOut(self, responding)
	}
}

// hasOwnProblem reports whether a node takes no part in a cluster for a reason that the summary already names.
func hasOwnProblem(st core.Status) bool {
	isOutside := st.Identity.ClusterID == "" || st.Removed
	isRefusedHost := !st.Identity.Server && st.Refusal != ""
	return isOutside || isRefusedHost || st.Wait != 0
}

func countVoters(nodes []*logv1.Node) (count int) {
	for _, node := range nodes {
		if node.Server == logv1.ServerState_SERVER_STATE_VOTER {
			count++
		}
	}
	return count
}

// describeWayOut returns how to restore a cluster that has lost its quorum. others are the other servers that respond.
func describeWayOut(self core.Identity, others []*logv1.Node) string {
	advice := "Only if they will never return, restore the cluster from a backup: 'blixard cluster restore FILE'."
	if self.Server {
		advice = fmt.Sprintf("Only if they will never return, restore the cluster as root on %s: run 'blixard cluster restore --own-state'.", self.Name)
	}
	if len(others) > 0 {
		names := resource.Each(others, (*logv1.Node).GetName)
		advice += " Before the restore, stop the daemon on " + strings.Join(names, ", ") + ": blixard node stop --keep-vms."
	}
	return advice + " If the cluster was restored on another machine, don't restore it again: run the rejoin command that the restore printed."
}
