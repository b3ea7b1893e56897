package check

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/version"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

const (
	// readLimit is shorter than the limit of other steps, because in a broken cluster many reads wait until their end.
	readLimit = 20 * time.Second
	// clockTolerance is coarse, because the API shows a node's clock only in the statistics that it records every 10 s.
	clockTolerance = 15 * time.Second
)

// survey runs the steps that only read, and returns the nodes.
func (k *checker) survey(ctx context.Context, open cmdclient.Opener) (nodes []*blixardv1.Node, hasQuorum bool) {
	connection := k.read(ctx, "connection", func(ctx context.Context) outcome {
		var err error
		k.client, err = open()
		if err != nil {
			return fail("the command can't connect to a node").causedBy(err)
		}
		cluster, err := k.client.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{Brief: true})
		if err != nil {
			return fail("no node has returned its status").causedBy(err)
		}
		if cluster.Id == "" {
			return fail("the node is not in a cluster")
		}
		return pass("%s responds, and its leader is %s", cluster.Status.GetNode(), cmp.Or(cluster.Status.GetLeader(), "unknown"))
	})
	if connection != passed {
		return nil, false
	}

	quorum := k.read(ctx, "quorum", func(ctx context.Context) outcome {
		list, err := client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
			return k.client.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{PageToken: token})
		})
		if err != nil {
			return fail("the servers have not confirmed a read").causedBy(err)
		}
		nodes = list.Nodes
		return pass("the servers have confirmed a read")
	})
	if quorum != passed {
		k.read(ctx, "nodes", func(ctx context.Context) outcome {
			cluster, err := k.client.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
			if err != nil {
				return fail("the nodes can't be listed").causedBy(err)
			}
			nodes = cluster.Status.GetNodes()
			return warn("the next lines are the view of %s, which may be out of date", cluster.Status.GetNode())
		})
	}
	k.read(ctx, "alerts", k.countAlerts)

	for _, node := range nodes {
		k.note(node.Name+" node", judgeNode(node.Status))
		if node.Status.GetHost() && isReady(node.Status) {
			k.note(node.Name+" host", judgeHost(node.Status))
		}
		k.read(ctx, node.Name+" machine", func(ctx context.Context) outcome { return k.measureMachine(ctx, node) })
	}
	return nodes, quorum == passed
}

// read is step, with readLimit.
func (k *checker) read(ctx context.Context, name string, do func(context.Context) outcome) result {
	return k.step(ctx, name, func(ctx context.Context) outcome {
		limited, cancel := context.WithTimeout(ctx, readLimit)
		defer cancel()
		return do(limited)
	})
}

// countAlerts reports only the types of alerts, because subjects and messages are about the user's VMs.
func (k *checker) countAlerts(ctx context.Context) outcome {
	list, err := k.client.API.Alert.ListAlerts(ctx, &blixardv1.ListAlertsRequest{})
	if err != nil {
		return fail("the alerts can't be read").causedBy(err)
	}
	if len(list.Alerts) == 0 {
		return pass("none")
	}

	counts := map[string]int{}
	for _, alert := range list.Alerts {
		counts[publicCode(alert.Type)]++
	}
	var parts []string
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[kind], kind))
	}
	return warn("%s; see 'blixard alert list'", strings.Join(parts, ", "))
}

func isReady(status *blixardv1.NodeStatus) bool {
	return status.GetPhase() == blixardv1.NodePhase_NODE_PHASE_READY
}

func judgeNode(status *blixardv1.NodeStatus) outcome {
	role := "not a server"
	if status.GetVoter() {
		role = "a voting server"
	} else if status.GetServer() {
		role = "a server without a vote"
	}
	phase := output.CamelCase(status.GetPhase().String(), "NODE_PHASE_")
	facts := fmt.Sprintf("%s, %s, Blixard %s", publicCode(phase, status.GetReason()), role, publicVersion(status.GetVersion()))

	switch {
	case !isReady(status), status.GetReason() != "":
		return fail("%s", facts)
	case status.GetVersion() != version.String():
		return warn("%s, which differs from the version of this command", facts)
	}
	return pass("%s", facts)
}

func judgeHost(status *blixardv1.NodeStatus) outcome {
	atLeaseEnd := "kills"
	if status.Freezes {
		atLeaseEnd = "suspends"
	}
	facts := fmt.Sprintf("network mode %s; cgroups limit %s; the end of a lease %s a VM",
		output.KebabCase(status.NetworkMode.String(), "NETWORK_MODE_"), cmp.Or(publicControllers(status.CgroupControllers), "nothing"), atLeaseEnd)
	for _, path := range status.NarrowPaths {
		facts += fmt.Sprintf("; MTU %d to %s", path.Mtu, path.Node)
	}

	if len(status.UnreachablePeers) > 0 {
		return fail("WireGuard does not reach %s; %s", strings.Join(status.UnreachablePeers, ", "), facts)
	}
	return pass("%s", facts)
}

func (k *checker) measureMachine(ctx context.Context, node *blixardv1.Node) outcome {
	if !isReady(node.Status) {
		return skip("the node is not ready")
	}
	history, err := k.client.API.Node.ReadStatsHistory(ctx, &blixardv1.ReadStatsHistoryRequest{Node: node.Name})
	if err != nil {
		return fail("the node has not returned its statistics").causedBy(err)
	}
	return judgeMachine(history, time.Now())
}

// judgeMachine describes the size and the clock of a machine. A wrong clock is only a warning, because leases don't depend on it.
func judgeMachine(history *blixardv1.StatsHistory, now time.Time) outcome {
	if len(history.Samples) == 0 {
		return skip("the daemon has just started, and has no statistics yet")
	}
	newest := history.Samples[len(history.Samples)-1]
	facts := fmt.Sprintf("%s, %s of %s memory and %s of %s disk in use", output.Count(int(history.Machine.GetVcpus()), "CPU"),
		output.Bytes(newest.MemoryUsedBytes), output.Bytes(history.Machine.GetMemoryBytes()),
		output.Bytes(newest.DiskUsedBytes), output.Bytes(history.Machine.GetDiskBytes()))

	// The sample is between nothing and one interval old.
	uncertainty := history.Interval.AsDuration() / 2
	offset := newest.Time.AsTime().Add(uncertainty).Sub(now)
	if offset.Abs()+uncertainty > clockTolerance {
		return warn("%s; its clock differs from the client's by about %s", facts, offset.Round(time.Second))
	}
	return pass("%s; its clock is within %s of the client's", facts, clockTolerance)
}
