package api

import (
	"fmt"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
)

const thirdServer = "A small machine with 'blixard serve --role server' is enough as the third."

// clusterSummary describes the health of the cluster as this node sees it.
func clusterSummary(st core.Status, nodes []*logv1.Node) string {
	voters := 0
	learners := 0
	leader := ""
	leaving := ""
	absent := absentVoters(st, nodes)
	spare := "" // a server that can take an open vote
	third := thirdServer
	for _, n := range nodes {
		if n.Server == logv1.ServerState_SERVER_STATE_LEAVING && !n.Lost {
			leaving = n.Name
		}
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			voters++
		} else if cluster.IsServer(n) && !n.Demoted {
			learners++
			if record.Responds(n) && n.Server != logv1.ServerState_SERVER_STATE_LEAVING {
				spare = n.Name
			}
		}
		if n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED && record.Responds(n) && !n.Host.GetFacts().GetHostOnly() {
			third = fmt.Sprintf("'blixard node promote %s' adds a third.", n.Name)
		}
		if n.Id == st.Leader {
			leader = n.Name
		}
	}
	switch {
	case st.Identity.ClusterID == "":
		return "This node is not in a cluster: create one with 'blixard cluster init', or join one with 'blixard cluster join TOKEN'."
	case st.Removed:
		return "This node was removed from the cluster. It has stopped its VMs and kept their disks; " + backend.RemovedAdvice + "."
	case st.Wait != 0:
		return DescribeWait(st.Wait)
	case !st.Identity.Server && st.Granted:
		return "This host has a lease, so it reaches the servers. Ask a server for details."
	case !st.Identity.Server && st.Refusal != "":
		return "This host responds, but gets no lease: " + st.Refusal + "."
	case !st.Identity.Server:
		return "This host has no lease, because it can't reach the leader. Check 'blixard cluster status' on the servers. " +
			"If this host and all servers have new addresses, restart it with --servers ADDRESS,..."
	case st.Quorum && leaving != "" && len(absent) > 0 && 2*len(absent) >= voters:
		return fmt.Sprintf("There is a quorum only with %s, which is being removed. Keep it running until %s has returned or is removed.", leaving, absent[0])
	case st.Quorum && voters == 1 && learners == 1:
		return fmt.Sprintf("There is a quorum, but only one voting server: the loss of %s stops the cluster. "+
			"The second server votes when a third has joined. %s", leader, third)
	case st.Quorum && voters == 2 && spare != "":
		return fmt.Sprintf("There is a quorum of 2 servers; %s leads. The loss of either stops the cluster, until %s votes: see 'blixard node list'.",
			leader, spare)
	case st.Quorum && voters == 2:
		return fmt.Sprintf("There is a quorum of 2 servers; %s leads. The loss of either stops the cluster. %s", leader, third)
	case st.Quorum && voters == 1:
		return "There is a quorum, but only one voting server: its loss stops the cluster. Three servers survive the loss of one: " +
			"'blixard node invite' adds a machine."
	case st.Quorum && len(absent) > 0:
		return fmt.Sprintf("There is a quorum of %d servers; %s leads. %s", voters, leader, describeAbsence(absent, voters))
	case st.Quorum:
		return fmt.Sprintf("There is a quorum of %d servers; %s leads. The cluster survives the loss of %d.", voters, leader, (voters-1)/2)
	}
	return fmt.Sprintf("There is no quorum: %d of %d voting servers must run and reach each other. Start the missing servers. Until then, "+
		"nothing can be changed, and VMs run only until their leases expire.",
		voters/2+1, voters)
}

// DescribeWait returns why a server at a new address takes no part in the cluster, and the next step.
func DescribeWait(w core.Wait) string {
	const confirm = "If they have no quorum without it, and its data directory is not a clone, restart it with 'blixard serve --moved'."
	return "This server has a new address, and does not vote until the other servers have recorded it. " + map[core.Wait]string{
		core.WaitsForAnswer: "No other server responds. If they have moved too, add --servers ADDRESS,... with their new addresses. " + confirm,
		core.WaitsForQuorum: "The others have no leader: start the missing servers. " + confirm,
		core.WaitsForCommit: "The leader does that within seconds, if it reaches the new address.",
		core.WaitsForOriginal: "The server was just active at its old address. If this lasts, this data directory is a clone: stop this daemon, " +
			"or it replaces the original at its next outage.",
	}[w]
}
