package host

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// JoinCmd is 'blixard cluster join'.
type JoinCmd struct {
	Token string `arg:"" help:"Token from 'blixard node invite', or - for standard input."`
	cluster.AdvertiseFlag
	NodeFlags
}

// LocalNode leaves the flags out. The node applies them when it is admitted.
func (c *JoinCmd) LocalNode() session.Demand {
	return session.Demand{Policy: session.StartAlways, NoInit: true}
}

func (c *JoinCmd) Run(g *session.Flags, t *output.Terminal, open session.Opener) error {
	token, err := cluster.ReadToken(t, c.Token, cluster.JoinCommand)
	if err != nil {
		return err
	}
	request := &blixardv1.JoinClusterRequest{Token: token.String(), Advertise: c.Advertise, Allow: c.Allow, AllowInputs: c.AllowInput}
	if len(g.Server) == 0 { // a node that this command starts would get these variables, too
		request.Allow, request.AllowInputs = orVariable(c.Allow, "BLIXARD_ALLOW"), orVariable(c.AllowInput, "BLIXARD_ALLOW_INPUTS")
	}
	s, err := open()
	if err != nil {
		return err
	}
	machine := localMachine(t)
	before := machine.StoredFlags()

	end := allowShutdown(s) // the invitation may be from the restored cluster of this node
	r, err := s.API.Cluster.JoinCluster(s.Context(), request)
	end()
	if err != nil {
		return cluster.AdviseInvitation(err, "blixard node invite")
	}
	after := machine.StoredFlags()
	if dropped := slices.DeleteFunc(before, func(flag string) bool { return slices.Contains(after, flag) }); len(dropped) > 0 {
		fmt.Fprintf(t.Err, "This node has left its earlier cluster, and no longer has %s. They are set in %s.\n",
			strings.Join(dropped, " "), machine.SettingsFile)
	}
	if err := awaitMember(s, r, true); err != nil {
		return err
	}
	switch {
	case t.Format.IsData():
		return s.PrintData(r)
	case g.Wait:
		fmt.Fprintf(t.Out, "Joined cluster %s as %s.\n", r.GetId(), r.GetStatus().GetNode())
	default:
		fmt.Fprintf(t.Out, "Cluster %s has admitted this node as %s. 'blixard node list' shows when it is ready.\n", r.GetId(), r.GetStatus().GetNode())
	}
	return nil
}

// orVariable returns the values of a flag, or else those of a variable.
func orVariable(values []string, name string) []string {
	if text := os.Getenv(name); len(values) == 0 && text != "" {
		return strings.Split(text, ",")
	}
	return values
}

// The times for which a new host may fail to reach another through WireGuard. The first applies if the host
// reports that, and is longer than the pause between two probes. The second applies without a report.
const (
	reportedPatience = 12 * time.Second
	tunnelPatience   = time.Minute
)

// awaitMember waits until the node that has returned c takes part in its cluster. With needReady, it must also
// be able to run VMs that reach those of other hosts. The status of c is updated.
func awaitMember(s *session.Session, c *blixardv1.Cluster, needReady bool) error {
	if !s.Flags.Wait {
		return nil
	}
	name := c.GetStatus().GetNode()
	get := func() ([]*blixardv1.Node, error) {
		all, err := s.ListNodes(false) // needs a quorum that this node reaches
		if err != nil {
			return nil, err
		}
		now, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{})
		if err == nil {
			c.Status = now.Status
		}
		return all.GetNodes(), err
	}
	var readyAt time.Time
	_, err := session.NewWait("join as "+name, "blixard cluster status", get, func(all []*blixardv1.Node) (string, bool, error) {
		i := slices.IndexFunc(all, func(n *blixardv1.Node) bool { return n.GetName() == name })
		switch {
		case i < 0:
			return "", true, &failure.Failure{Code: failure.ExitError, What: "the node " + name + " was removed meanwhile", Next: "blixard cluster status"}
		case !needReady:
			return "", true, nil
		case all[i].GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY || !c.GetStatus().GetQuorum():
			return cmp.Or(all[i].GetStatus().GetMessage(), "the node is not ready"), false, nil
		case all[i].GetStatus().GetHost() && all[i].GetStatus().GetNetworkMode() == blixardv1.NetworkMode_NETWORK_MODE_UNSPECIFIED:
			return "the node has not reported its network yet", false, nil
		case readyAt.IsZero():
			readyAt = time.Now()
		}
		return checkTunnels(all[i], all, c.GetStatus().GetReachedHosts(), time.Since(readyAt))
	}).Await(s)
	if connect.CodeOf(err) == connect.CodePermissionDenied { // a server has answered, and the caller has the role none
		return nil
	}
	return err
}

// checkTunnels returns the progress of a new host's connections to the other hosts, as the function of a Wait.
// Two hosts without root connect only when they have VMs, so they are not checked.
func checkTunnels(self *blixardv1.Node, all []*blixardv1.Node, reached []string, waited time.Duration) (state string, ended bool, err error) {
	const root, rootless = blixardv1.NetworkMode_NETWORK_MODE_ROOT, blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS
	_, ownPort, _ := net.SplitHostPort(self.GetStatus().GetAddress())
	var missed []string
	patience := tunnelPatience
	for _, n := range all {
		a := self.GetStatus().GetNetworkMode()
		b := n.GetStatus().GetNetworkMode()
		if n == self || max(a, b) != root || min(a, b) < rootless || n.GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY ||
			slices.Contains(reached, n.GetUid()) {
			continue
		}
		missed = append(missed, fmt.Sprintf("%s (%s)", n.GetName(), output.OneLine(n.GetStatus().GetAddress())))
		if slices.Contains(self.GetStatus().GetUnreachablePeers(), n.GetName()) {
			patience = reportedPatience
		}
	}
	const maxNames = 5
	if len(missed) > maxNames {
		missed = append(missed[:maxNames], fmt.Sprintf("%d more", len(missed)-maxNames))
	}
	list := strings.Join(missed, ", ")
	if len(missed) == 0 || waited < patience {
		return "testing UDP to " + list, len(missed) == 0, nil
	}
	return "", true, &failure.Failure{Code: failure.ExitError, Why: "no UDP packets pass between this machine and " + list,
		What: "this node is a member as " + self.GetName() + ", but its VMs can't reach those of other hosts",
		Next: "allow UDP to port " + ownPort + " of this machine, and to the ports of those hosts; then repeat the command"}
}
