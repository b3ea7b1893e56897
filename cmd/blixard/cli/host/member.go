package host

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The times for which a new host may fail to reach another through WireGuard.
const (
	// reportedGracePeriod applies if the host reports the failure. It is longer than the pause between two probes.
	reportedGracePeriod = 12 * time.Second
	// tunnelGracePeriod applies without such a report.
	tunnelGracePeriod = time.Minute
)

// Values for the argument stale of a read.
const (
	staleRead = true // from the local state of one server, which needs no quorum
	freshRead = false
)

// A memberGoal is the state that awaitMember waits for.
type memberGoal int

const (
	untilListed memberGoal = iota // the node reaches a quorum, and is in its list of nodes
	untilReady                    // the node can also run VMs that reach those of other hosts
)

// awaitMember waits until the node that has returned joined takes part in that cluster. It updates joined.Status.
func awaitMember(cli *cmdclient.Client, joined *blixardv1.Cluster, goal memberGoal) error {
	if !cli.Flags.Wait {
		return nil
	}

	w := &memberWait{cli: cli, joined: joined, name: joined.GetStatus().GetNode(), goal: goal}
	_, err := cmdclient.NewWait("join as "+w.name, "blixard cluster status", w.poll, w.check).Await(cli)
	if connect.CodeOf(err) == connect.CodePermissionDenied { // a server has answered, and the caller has the role none
		return nil
	}
	return err
}

// memberWait is the state of awaitMember.
type memberWait struct {
	cli     *cmdclient.Client
	joined  *blixardv1.Cluster
	name    string // of the new node
	goal    memberGoal
	readyAt time.Time // when the node was first seen ready
}

// poll returns all nodes, and updates the status of the cluster.
func (w *memberWait) poll() ([]*blixardv1.Node, error) {
	all, err := w.cli.ListNodes(freshRead) // needs a quorum that this node reaches
	if err != nil {
		return nil, err
	}

	current, err := w.cli.API.Cluster.GetCluster(w.cli.Context(), &blixardv1.GetClusterRequest{})
	if err != nil {
		return all.GetNodes(), err
	}
	w.joined.Status = current.Status
	return all.GetNodes(), nil
}

// check returns the progress of the new node, and whether the wait has ended.
func (w *memberWait) check(all []*blixardv1.Node) (state string, ended bool, err error) {
	i := slices.IndexFunc(all, func(node *blixardv1.Node) bool { return node.GetName() == w.name })
	if i < 0 {
		return "", true, &failure.Failure{
			Code: failure.ExitError,
			What: "the node " + w.name + " was removed meanwhile",
			Next: "blixard cluster status",
		}
	}
	if w.goal == untilListed {
		return "", true, nil
	}

	self := all[i]
	status := self.GetStatus()
	if status.GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY || !w.joined.GetStatus().GetQuorum() {
		return cmp.Or(status.GetMessage(), "the node is not ready"), false, nil
	}
	if status.GetHost() && status.GetNetworkMode() == blixardv1.NetworkMode_NETWORK_MODE_UNSPECIFIED {
		return "the node has not reported its network yet", false, nil
	}

	if w.readyAt.IsZero() {
		w.readyAt = time.Now()
	}
	return checkTunnels(self, all, w.joined.GetStatus().GetReachedHosts(), time.Since(w.readyAt))
}

// checkTunnels returns the progress of a new host's connections to the other hosts. reached has the uids of
// those that it has reached.
func checkTunnels(self *blixardv1.Node, all []*blixardv1.Node, reached []string, waited time.Duration) (state string, ended bool, err error) {
	var missed []string
	gracePeriod := tunnelGracePeriod
	for _, other := range all {
		if !expectsTunnel(self, other) || slices.Contains(reached, other.GetUid()) {
			continue
		}
		missed = append(missed, fmt.Sprintf("%s (%s)", other.GetName(), output.OneLine(other.GetStatus().GetAddress())))
		if slices.Contains(self.GetStatus().GetUnreachablePeers(), other.GetName()) {
			gracePeriod = reportedGracePeriod
		}
	}

	const maxNames = 5
	if len(missed) > maxNames {
		missed = append(missed[:maxNames], fmt.Sprintf("%d more", len(missed)-maxNames))
	}
	list := strings.Join(missed, ", ")

	hasReachedAll := len(missed) == 0
	if hasReachedAll || waited < gracePeriod {
		return "testing UDP to " + list, hasReachedAll, nil
	}

	_, ownPort, _ := net.SplitHostPort(self.GetStatus().GetAddress())
	return "", true, &failure.Failure{
		Code: failure.ExitError,
		What: "this node is a member as " + self.GetName() + ", but its VMs can't reach those of other hosts",
		Why:  "no UDP packets pass between this machine and " + list,
		Next: "allow UDP to port " + ownPort + " of this machine, and to the ports of those hosts; then repeat the command",
	}
}

// expectsTunnel reports whether a new host should connect to another node at once. Two hosts without root
// connect only when they have VMs.
func expectsTunnel(self, other *blixardv1.Node) bool {
	if other == self || other.GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY {
		return false
	}

	const root = blixardv1.NetworkMode_NETWORK_MODE_ROOT
	const rootless = blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS
	otherMode := other.GetStatus().GetNetworkMode()
	switch self.GetStatus().GetNetworkMode() {
	case root:
		return otherMode == root || otherMode == rootless
	case rootless:
		return otherMode == root
	}
	return false
}
