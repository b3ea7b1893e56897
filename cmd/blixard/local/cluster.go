package local

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	pollInterval = 20 * time.Millisecond
	// statusTimeout limits one call of [Node.Status].
	statusTimeout = 3 * time.Second
)

// poll calls try until it succeeds. poll fails if ctx ends, or if the daemon of one of nodes exits.
func poll(ctx context.Context, nodes []*Node, try func() error) error {
	for {
		err := try()
		if err == nil {
			return nil
		}

		for _, n := range nodes {
			if state := n.ExitState(); state != nil {
				return fmt.Errorf("%s has ended: %s", n, state)
			}
		}

		if !ctxtime.Sleep(ctx, pollInterval) {
			return fmt.Errorf("not ready in time: %w", err)
		}
	}
}

// Status returns the node's own view of its cluster. The id of the result is empty if the node is in no cluster.
func (n *Node) Status(ctx context.Context) (*blixardv1.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	c := n.Dial()
	defer c.Close()

	status, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil {
		return nil, err
	}
	return status, nil
}

// Await waits until the daemon responds, and returns its Status.
func (n *Node) Await(ctx context.Context) (*blixardv1.Cluster, error) {
	var status *blixardv1.Cluster
	err := poll(ctx, []*Node{n}, func() error {
		answer, err := n.Status(ctx)
		if err != nil {
			return fmt.Errorf("%s does not respond: %w", n, err)
		}
		status = answer
		return nil
	})
	return status, err
}

// Init creates a cluster with the node as its only member.
func (n *Node) Init(ctx context.Context, settings *blixardv1.Settings) error {
	c := n.Dial()
	defer c.Close()
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{Settings: settings}); err != nil {
		return fmt.Errorf("init %s: %w", n.Name, err)
	}
	return nil
}

// Join adds the node to the cluster of admin.
func (n *Node) Join(ctx context.Context, admin *client.Client, role blixardv1.NodeRole) error {
	invitation, err := admin.API.Access.CreateToken(ctx, &blixardv1.CreateTokenRequest{Kind: blixardv1.TokenKind_TOKEN_KIND_NODE, NodeRole: role})
	if err != nil {
		return fmt.Errorf("invite %s: %w", n.Name, err)
	}

	c := n.Dial()
	defer c.Close()
	if _, err := c.API.Cluster.JoinCluster(ctx, &blixardv1.JoinClusterRequest{Token: invitation.Secret}); err != nil {
		return fmt.Errorf("join %s: %w", n.Name, err)
	}
	return nil
}

// AwaitReady waits until each of nodes is a ready member of the cluster of c, and returns all members.
// With needVotes, the servers among nodes must also be voters.
func AwaitReady(ctx context.Context, c *client.Client, nodes []*Node, needVotes bool) ([]*blixardv1.Node, error) {
	var members []*blixardv1.Node
	err := poll(ctx, nodes, func() error {
		list, err := c.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
		if err != nil {
			return err
		}

		members = list.GetNodes()
		var errs []error
		for _, node := range nodes {
			errs = append(errs, node.checkReady(members, needVotes))
		}
		return errors.Join(errs...)
	})
	return members, err
}

func (n *Node) checkReady(members []*blixardv1.Node, needVote bool) error {
	i := slices.IndexFunc(members, func(m *blixardv1.Node) bool { return m.GetName() == n.Name })
	if i < 0 {
		return fmt.Errorf("%s is not a member", n)
	}

	status := members[i].GetStatus()
	lacksVote := status.GetServer() && !status.GetVoter()
	switch {
	case status.GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY:
		return fmt.Errorf("%s is in %s", n, status.GetPhase())
	case status.GetReason() != "":
		return fmt.Errorf("%s is not ready: %s", n, status.GetReason())
	case lacksNetwork(status):
		return fmt.Errorf("%s has not reported its network yet", n)
	case needVote && lacksVote:
		return fmt.Errorf("%s is not a voter", n)
	}
	return nil
}

// lacksNetwork reports whether a host has not reported its network yet. A deploy would find no host for its VMs.
func lacksNetwork(status *blixardv1.NodeStatus) bool {
	return status.GetHost() && status.GetNetworkMode() == blixardv1.NetworkMode_NETWORK_MODE_UNSPECIFIED
}
