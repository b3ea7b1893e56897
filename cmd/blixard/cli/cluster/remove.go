package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

type removeCmd struct {
	Name  string `arg:"" help:"Name of the node." predictor:"node"`
	Lost  bool   `help:"Remove a node that does not respond and will not return. Data that only it has is lost."`
	Evict bool   `help:"Remove a node as lost even if it responds. For a server, also replace the CA and secrets.key."`
	CA    string `name:"ca" placeholder:"FILE" help:"With --evict: PEM file with your next CA and its key (default: a new CA)." predictor:"file"`
	Off   bool   `help:"With --lost: confirm that the machine is off, so that VMs without data restart elsewhere at once."`

	hasKeys bool // the evicted node is or was a server
}

func (c *removeCmd) Run(s *session.Session) error {
	c.Lost = c.Lost || c.Evict
	if c.Evict {
		return c.evict(s)
	}
	if c.CA != "" {
		return failure.Usagef("--ca needs --evict")
	}
	return c.remove(s)
}

func (c *removeCmd) remove(s *session.Session) error {
	uid := ""
	switch {
	case c.Off && !c.Lost:
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--off needs --lost",
			Why:  "a node whose machine is off is removed as lost",
			Next: "blixard cluster remove --lost --off " + c.Name,
		}
	case c.Lost:
		n, err := c.confirmLost(s)
		if err != nil {
			return err
		}
		uid = n.GetUid()
	default:
		if err := printTokensOf(s, c.Name, "stay valid after the removal; 'blixard token revoke ID' revokes one"); err != nil {
			return err
		}
		if err := s.Confirm(fmt.Sprintf("Remove node %s from the cluster?", c.Name)); err != nil {
			return err
		}
	}
	return s.RunChange(func(request string) error {
		n, err := s.API.Cluster.RemoveNode(s.Context(), &blixardv1.RemoveNodeRequest{
			RequestId: request, Name: c.Name, Uid: uid, Lost: c.Lost, Off: c.Off, Evict: c.Evict})
		if err != nil {
			return err
		}
		if s.Flags.Wait {
			if err := awaitRemoved(s, n); err != nil {
				return err
			}
			if s.Format.IsTable() {
				fmt.Fprintf(s.Out, "Node %s is removed\n", c.Name)
				if k := n.GetStatus().GetVmCount(); k > 0 && !c.Off {
					fmt.Fprintf(s.Out, "%d of its VMs may still run on its machine, and are shown on %s until they have ended.\n"+
						"If the machine is off: blixard node confirm-off %s\n", k, n.GetName(), n.GetName())
				}
				return nil
			}
		}
		return s.Print(n, nodeTable(n))
	})
}

// printTokensOf lists the tokens and invitations that were created on a node, and what its removal does to them.
func printTokensOf(s *session.Session, node, outcome string) error {
	r, err := s.API.Access.ListTokens(s.Context(), &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	tokens := slices.DeleteFunc(r.Tokens, func(t *blixardv1.Token) bool { return !resource.IsTokenOfNode(t, node) })
	if len(tokens) > 0 {
		fmt.Fprintf(s.Err, "These tokens were created on %s. They %s:\n", node, outcome)
	}
	for _, t := range tokens {
		fmt.Fprintf(s.Err, "  %d  %s  %s\n", t.Id, output.KebabCase(t.Kind.String(), "TOKEN_KIND_"), cmp.Or(t.Name, "-"))
	}
	return nil
}

// awaitRemoved waits until a leaving server no longer votes, so that its machine can be switched
// off. The removal of a host is complete at once.
func awaitRemoved(s *session.Session, n *blixardv1.Node) error {
	isServer := func(m *blixardv1.Node) bool { return m.GetUid() == n.GetUid() && m.GetStatus().GetServer() }
	p := s.NewProgress()
	defer p.Clear()
	for start := time.Now(); ; {
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
		now, err := s.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: n.GetName()})
		cancel()
		switch {
		case connect.CodeOf(err) == connect.CodeNotFound, err == nil && !isServer(now):
			return nil
		case connect.CodeOf(err) == connect.CodeUnauthenticated: // the removal has revoked the caller
			return nil
		case err != nil:
			// The call fails if it goes to the removed server, which no longer follows the cluster.
			if c, err := getCluster(s); err == nil && c.GetRevision() >= n.GetRevision() && !slices.ContainsFunc(c.GetStatus().GetNodes(), isServer) {
				return nil
			}
		}
		p.Set("remove %s: the node leaves the group of servers (%ds)", n.GetName(), int(time.Since(start).Seconds()))
		select {
		case <-time.After(100 * time.Millisecond):
		case <-s.Context().Done():
			f := &failure.Failure{Code: failure.ExitTimeout,
				What: fmt.Sprintf("remove %s: not done within %s; the cluster continues", n.GetName(), s.TimeLimit()),
				Why:  "a majority of the servers must agree to the removal", Next: "blixard cluster status"}
			if errors.Is(s.Context().Err(), context.Canceled) {
				f.What = fmt.Sprintf("remove %s: interrupted; the cluster continues", n.GetName())
				f.Code = failure.ExitInterrupted
			}
			return f
		}
	}
}

// confirmLost waits until the node has stopped responding, shows the consequences of --lost, and
// asks for a confirmation.
func (c *removeCmd) confirmLost(s *session.Session) (*blixardv1.Node, error) {
	if !s.CanConfirm() {
		flag := "--lost"
		if c.Evict {
			flag = "--evict"
		}
		what := flag + " needs a confirmation"
		if c.Off {
			flag += " --off"
		}
		return nil, &failure.Failure{Code: failure.ExitUsage, What: what,
			Why:  "the node can never return, and data that only its disks have are lost",
			Next: "blixard cluster remove " + flag + " -y " + c.Name + " confirms it in a script"}
	}
	n, err := awaitUnreachable(s, c.Name, s.Flags.Wait && (!c.Evict || c.Off))
	if err != nil {
		return nil, err
	}
	vms, err := vmsOn(s, n.GetName(), false)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(s.Err, "Node %s (%s) loses its vote and its name, and can only return as a new node.\nData that only its disks have are lost.\n",
		c.Name, output.OneLine(n.GetStatus().GetAddress()))
	if len(vms) > 0 {
		fmt.Fprintf(s.Err, "VMs placed there: %s\n", strings.Join(vms, " "))
		if !c.Off {
			fmt.Fprint(s.Err, "They start elsewhere when their leases have expired, or at once with --off, if the machine is off.\n")
		}
		fmt.Fprint(s.Err, "VMs that stay on their host (on_host_loss: wait) remain stopped.\n")
	}
	if c.hasKeys {
		fmt.Fprintf(s.Err, "%s is a server, or may have been one. The CA and secrets.key are replaced, all tokens are revoked,\n"+
			"and each other user must trust the new CA.\n", c.Name)
	} else if err := printTokensOf(s, c.Name, "are revoked, with all tokens that were created with them"); err != nil {
		return nil, err
	}
	if !c.Off {
		return n, s.Confirm(fmt.Sprintf("Remove %s as lost?", c.Name))
	}
	warnOff(s.Terminal, c.Name)
	return n, s.Confirm(fmt.Sprintf("Confirm that the machine of %s is off, and remove the node?", c.Name))
}

// warnOff prints the risk of confirming that a machine is off.
func warnOff(t *output.Terminal, name string) {
	fmt.Fprintf(t.Err, "You confirm that the machine of %s is off, or was switched off or rebooted since it last responded.\n"+
		"If it was not, VMs that still run there run twice.\n", name)
}

// awaitUnreachable returns a node once it no longer responds. A machine that was just switched off
// counts as responding for a few seconds. A node that still responds after that is returned too, and
// the server rejects the caller's request.
func awaitUnreachable(s *session.Session, name string, wait bool) (*blixardv1.Node, error) {
	settings, err := getSettings(s)
	if err != nil {
		return nil, err
	}
	p := s.NewProgress()
	defer p.Clear()
	maxWait := 4 * settings.GetRenew().AsDuration()
	for start := time.Now(); ; {
		n, err := getNode(s, name)
		if err != nil {
			return nil, err
		}
		phase := n.GetStatus().GetPhase()
		if phase == blixardv1.NodePhase_NODE_PHASE_UNREACHABLE || phase == blixardv1.NodePhase_NODE_PHASE_LOST || !wait || time.Since(start) > maxWait {
			return n, nil
		}
		p.Set("%s responded a few seconds ago: waiting until it stops responding (%ds)", name, int(time.Since(start).Seconds()))
		select {
		case <-time.After(200 * time.Millisecond):
		case <-s.Context().Done():
			return nil, s.Context().Err()
		}
	}
}

type nodeConfirmOffCmd struct {
	Name string `arg:"" help:"Name of the node." predictor:"node"`
}

func (c *nodeConfirmOffCmd) Run(s *session.Session) error {
	if !s.CanConfirm() {
		return &failure.Failure{Code: failure.ExitUsage, What: "confirm-off needs a confirmation",
			Why:  "if the machine is not off, VMs that still run there run twice",
			Next: "check the machine; then blixard node confirm-off -y " + c.Name + " confirms it in a script"}
	}
	n, err := awaitUnreachable(s, c.Name, s.Flags.Wait)
	if err != nil {
		return err
	}
	warnOff(s.Terminal, c.Name)
	if err := s.Confirm(fmt.Sprintf("Is the machine of %s off?", c.Name)); err != nil {
		return err
	}
	return changeNodes(s, []string{c.Name}, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.ConfirmNodeOff(s.Context(), &blixardv1.ConfirmNodeOffRequest{
			RequestId: id, Name: name, Uid: n.GetUid(), UnreachableSince: n.GetStatus().GetUnreachableSince()})
	})
}
