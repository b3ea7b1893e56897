package api

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
)

const thirdServer = "A small machine with 'blixard serve --role server' is enough as the third."

// clusterSummary describes the health of the cluster as this node sees it.
func clusterSummary(st core.Status, nodes []*logv1.Node) string {
	switch {
	case st.JoinProblem != nil:
		return "This node is not in a cluster, and " + st.JoinProblem.Message + ". Next, " + st.JoinProblem.Advice + "."
	case st.Identity.ClusterID == "":
		return "This node is not in a cluster: create one with 'blixard cluster init', or join one with 'blixard cluster join TOKEN'."
	case st.Removed:
		return "This node was removed from the cluster. It has stopped its VMs and kept their disks; " + backend.RemovedAdvice + "."
	case st.Wait != 0:
		return DescribeWait(st.Wait)
	case !st.Identity.Server:
		return describeLease(st)
	case st.Quorum:
		return describeQuorum(takeCensus(st.Leader, nodes))
	}

	voters := countVoters(nodes)
	return fmt.Sprintf("There is no quorum: at least %d of the %d voting servers must run and reach each other. "+
		"Check the network between them and their disks, and start the missing servers. "+
		"Until then, nothing can be changed, and VMs are suspended or killed when their leases end.",
		voters/2+1, voters) + describeSlowDisks(st, nodes)
}

// describeSlowDisks returns a sentence for each slow disk, with a space before it.
func describeSlowDisks(st core.Status, nodes []*logv1.Node) (sentences string) {
	for _, disk := range st.SlowDisks {
		for _, node := range nodes {
			if node.Id == disk.NodeId {
				sentences += fmt.Sprintf(" The disk of %s takes %d ms for a write, which prolongs an election.", node.Name, disk.WriteMs)
			}
		}
	}
	return sentences
}

// describeLease returns the summary of a host, which has no state of the cluster.
func describeLease(st core.Status) string {
	switch {
	case st.Granted:
		return "This host has a lease, so it reaches the servers. Ask a server for details."
	case st.Refusal != "":
		return "This host responds, but gets no lease: " + st.Refusal + "."
	}
	return "This host has no lease, because it can't reach the leader. Check 'blixard cluster status' on the servers. " +
		"If this host and all servers have new addresses, restart it with --moved-servers ADDRESS,..."
}

// census has the facts about the servers that a summary needs. Its strings are names of nodes, or empty.
type census struct {
	voters     int
	learners   int
	absent     []string // the voters that do not respond to the leader
	leader     string
	leaving    string // a server that is being removed
	spare      string // a server that can take an open vote
	promotable string // a host that can become a server
}

func takeCensus(leaderID uint64, nodes []*logv1.Node) census {
	var c census
	for _, node := range nodes {
		isLeader := node.Id == leaderID
		isLeaving := node.Server == logv1.ServerState_SERVER_STATE_LEAVING
		responds := record.Responds(node)
		if isLeader {
			c.leader = node.Name
		}
		if isLeaving && !node.Lost {
			c.leaving = node.Name
		}

		switch {
		case node.Server == logv1.ServerState_SERVER_STATE_VOTER:
			c.voters++
			if !isLeader && !responds {
				c.absent = append(c.absent, node.Name)
			}
		case node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED:
			if responds && !node.Host.GetFacts().GetHostOnly() {
				c.promotable = node.Name
			}
		case cluster.IsServer(node) && !node.Demoted:
			c.learners++
			if responds && !isLeaving {
				c.spare = node.Name
			}
		}
	}
	return c
}

// describeQuorum returns how many servers a cluster with a quorum may lose, and how to improve that.
func describeQuorum(c census) string {
	third := thirdServer
	if c.promotable != "" {
		third = fmt.Sprintf("'blixard node promote %s' adds a third.", advice.Word(c.promotable))
	}
	halfAreAbsent := len(c.absent) > 0 && 2*len(c.absent) >= c.voters

	switch {
	case c.leaving != "" && halfAreAbsent:
		return fmt.Sprintf("There is a quorum only with %s, which is being removed. Keep it running until %s has returned or is removed.",
			c.leaving, c.absent[0])
	case c.voters == 1 && c.learners == 1:
		return fmt.Sprintf("There is a quorum, but only one voting server: the loss of %s stops the cluster. "+
			"The second server votes when a third has joined. %s", c.leader, third)
	case c.voters == 1:
		return "There is a quorum, but only one voting server: its loss stops the cluster. Three servers survive the loss of one: " +
			"'blixard node invite' adds a machine."
	case c.voters == 2 && c.spare != "":
		return fmt.Sprintf("There is a quorum of 2 servers; %s leads. The loss of either stops the cluster, until %s votes: see 'blixard node list'.",
			c.leader, c.spare)
	case c.voters == 2:
		return fmt.Sprintf("There is a quorum of 2 servers; %s leads. The loss of either stops the cluster. %s", c.leader, third)
	case len(c.absent) > 0:
		return fmt.Sprintf("There is a quorum of %d servers, of which %d respond; %s leads. %s",
			c.voters, c.voters-len(c.absent), c.leader, describeAbsence(c.absent, c.voters))
	}
	return fmt.Sprintf("There is a quorum of %d servers; %s leads. The cluster survives the loss of %d of them.", c.voters, c.leader, (c.voters-1)/2)
}

// describeAbsence returns how many more voters may fail, when some are absent.
func describeAbsence(absent []string, voters int) string {
	who := absent[0] + " does not respond"
	if len(absent) > 1 {
		who = strings.Join(absent, " and ") + " do not respond"
	}

	tolerated := (voters - 1) / 2
	if remaining := tolerated - len(absent); remaining > 0 {
		return fmt.Sprintf("%s, so only %d more may fail.", who, remaining)
	}
	return who + ", so the next loss of a server stops the cluster."
}

// DescribeWait returns why a server at a new address takes no part in the cluster, and the next step.
func DescribeWait(w core.Wait) string {
	const confirm = "If they have no quorum without it, and its data directory is not a clone, restart it with 'blixard serve --moved'."
	const moved = "This server has a new address, and does not vote until the other servers have recorded it. "

	switch w {
	case core.WaitsForAnswer:
		return moved + "No other server responds. If they have moved too, add --moved-servers ADDRESS,... with their new addresses. " + confirm
	case core.WaitsForQuorum:
		return moved + "The others have no leader: start the missing servers. " + confirm
	case core.WaitsForCommit:
		return moved + "The leader does that within seconds, if it reaches the new address."
	case core.WaitsForOriginal:
		return moved + "The server was just active at its old address. If this lasts, this data directory is a clone: stop this daemon, " +
			"or it replaces the original at its next outage."
	}
	return moved
}
