package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

func (c *ClusterInitCmd) Run(g *Globals, t *terminal, s *session) error {
	settings, err := c.toSettings("blixard cluster init", resource.Settings(cluster.DefaultSettings()))
	if err != nil {
		return err
	}
	ca, err := readCA(c.CA)
	if err != nil {
		return err
	}
	r, err := s.API.Cluster.CreateCluster(s.ctx, &blixardv1.CreateClusterRequest{Settings: settings, Ca: ca, Advertise: c.Advertise})
	if err != nil {
		return err
	}
	if g.Output != "json" && g.Output != "yaml" {
		fmt.Fprintf(t.out, "Cluster %s has its first node. 'blixard node invite' adds a machine, and 'blixard user invite NAME' a user.\n", r.GetId())
		return nil
	}
	return s.printResult(g, r, nil)
}

func (c *ClusterJoinCmd) Run(g *Globals, t *terminal, ctx *runContext) error {
	token, err := t.readToken(c.Token)
	if err != nil {
		return err
	}
	s, err := openSession(g, t, ctx)
	if err != nil {
		return err
	}
	defer s.close()
	r, err := s.API.Cluster.JoinCluster(s.ctx, &blixardv1.JoinClusterRequest{Token: token.String(), Advertise: c.Advertise})
	if err != nil {
		return err
	}
	if g.Output != "json" && g.Output != "yaml" {
		fmt.Fprintf(t.out, "Joined cluster %s as %s.\n", r.GetId(), r.GetStatus().GetNode())
		return nil
	}
	return s.printResult(g, r, nil)
}

func (s *session) getCluster() (*blixardv1.Cluster, error) {
	r, err := s.API.Cluster.GetCluster(s.ctx, &blixardv1.GetClusterRequest{})
	if err != nil {
		return nil, err
	}
	return r, nil
}

func (c *ClusterStatusCmd) Run(g *Globals, t *terminal, s *session) error {
	m, err := s.getCluster()
	if err != nil {
		return err
	}
	st := m.GetStatus()
	if g.Output == "table" || g.Output == "wide" {
		fmt.Fprintf(t.out, "Cluster:  %s\nAsked:    %s (%s)\nLeader:   %s",
			cmp.Or(m.GetId(), "none"), cmp.Or(st.GetNode(), "?"), st.GetVersion(), cmp.Or(st.GetLeader(), "none known"))
		if m.GetRevision() != 0 { // only servers have a revision
			fmt.Fprintf(t.out, "\nRevision: %d of %d, state %s", m.GetRevision(), st.GetCommittedRevision(), cmp.Or(st.GetStateHash(), "-"))
		}
		if st.GetCaExpireTime() != nil {
			fmt.Fprintf(t.out, "\nExpires:  this node's certificate %s (renews itself), the CA %s", dateText(st.CertificateExpireTime), dateText(st.CaExpireTime))
		}
		fmt.Fprintf(t.out, "\n%s\n\n", oneLine(st.GetMessage()))
		if len(st.GetNodes()) == 0 {
			return nil
		}
	}
	return s.printResult(g, m, func() table {
		if m.GetRevision() == 0 { // a host has only the list of servers
			return serverTable(st.GetNodes())
		}
		return nodeTable(st.GetNodes(), time.Now())
	})
}

func (c *ClusterRemoveCmd) Run(g *Globals, t *terminal, s *session) error {
	uid := ""
	c.Lost = c.Lost || c.Evict
	switch {
	case c.Off && !c.Lost:
		return &failure.Failure{Code: failure.ExitUsage, What: "--off needs --lost", Why: "a node whose machine is off is removed as lost", Next: "blixard cluster remove --lost --off " + c.Name}
	case c.Lost:
		n, err := c.confirmLost(g, t, s)
		if err != nil {
			return err
		}
		uid = n.GetUid()
	default:
		if err := s.printTokensOf(c.Name, "stay valid after the removal; 'blixard token revoke ID' revokes one"); err != nil {
			return err
		}
		if err := t.confirm(g, fmt.Sprintf("Remove node %s from the cluster?", c.Name)); err != nil {
			return err
		}
	}
	return s.runChange(func(request string) error {
		n, err := s.API.Cluster.RemoveNode(s.ctx, &blixardv1.RemoveNodeRequest{
			RequestId: request, Name: c.Name, Uid: uid, Lost: c.Lost, Off: c.Off, Evict: c.Evict})
		if err != nil {
			return err
		}
		if g.Wait {
			if err := s.awaitRemoved(n); err != nil {
				return err
			}
			if g.Output == "table" || g.Output == "wide" {
				fmt.Fprintf(t.out, "Node %s is removed\n", c.Name)
				if k := n.GetStatus().GetVmCount(); k > 0 && !c.Off {
					fmt.Fprintf(t.out, "%d of its VMs may still run on its machine, and are shown on %s until they have ended.\nIf the machine is off: blixard node confirm-off %s\n", k, n.GetName(), n.GetName())
				}
				return nil
			}
		}
		return s.printResult(g, n, func() table { return nodeTable([]*blixardv1.Node{n}, time.Now()) })
	})
}

// printTokensOf lists the tokens and invitations that were created on a node, and what its removal does to them.
func (s *session) printTokensOf(node, outcome string) error {
	r, err := s.API.Access.ListTokens(s.ctx, &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	tokens := slices.DeleteFunc(r.Tokens, func(t *blixardv1.Token) bool { return !cluster.ActsAtNode(t.Creator, node) })
	if len(tokens) > 0 {
		fmt.Fprintf(s.err, "These tokens were created on %s. They %s:\n", node, outcome)
	}
	for _, t := range tokens {
		fmt.Fprintf(s.err, "  %d  %s  %s\n", t.Id, kebabCase(t.Kind.String(), "TOKEN_KIND_"), cmp.Or(t.Name, "-"))
	}
	return nil
}

// awaitRemoved waits until a leaving server no longer votes, so that its machine can be switched
// off. The removal of a host is complete at once.
func (s *session) awaitRemoved(n *blixardv1.Node) error {
	p := s.newProgress()
	defer p.clearLine()
	for start := time.Now(); ; {
		ctx, cancel := context.WithTimeout(s.ctx, 2*time.Second)
		now, err := s.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: n.GetName()})
		cancel()
		switch {
		case connect.CodeOf(err) == connect.CodeNotFound, err == nil && (now.GetUid() != n.GetUid() || !now.GetStatus().GetServer()):
			return nil
		case connect.CodeOf(err) == connect.CodeUnauthenticated: // the removal has revoked the caller
			return nil
		case err != nil:
			// The call fails if it goes to the removed server, which no longer follows the cluster.
			if c, err := s.getCluster(); err == nil && c.GetRevision() >= n.GetRevision() && !slices.ContainsFunc(c.GetStatus().GetNodes(), func(m *blixardv1.Node) bool {
				return m.GetUid() == n.GetUid() && m.GetStatus().GetServer()
			}) {
				return nil
			}
		}
		p.setLine("remove %s: it leaves the group of servers (%ds)", n.GetName(), int(time.Since(start).Seconds()))
		select {
		case <-time.After(100 * time.Millisecond):
		case <-s.ctx.Done():
			f := &failure.Failure{Code: failure.ExitTimeout, What: fmt.Sprintf("remove %s: not done within %s; the cluster continues", n.GetName(), s.timeLimit),
				Why: "a majority of the servers must agree to the removal", Next: "blixard cluster status"}
			if errors.Is(s.ctx.Err(), context.Canceled) {
				f.Code, f.What = failure.ExitInterrupted, fmt.Sprintf("remove %s: interrupted; the cluster continues", n.GetName())
			}
			return f
		}
	}
}

// confirmLost waits until the node has stopped responding, shows the consequences of --lost, and
// asks for a confirmation.
func (c *ClusterRemoveCmd) confirmLost(g *Globals, t *terminal, s *session) (*blixardv1.Node, error) {
	if !g.Yes && !t.isInteractive() {
		flag := "--lost"
		if c.Evict {
			flag = "--evict"
		}
		return nil, &failure.Failure{Code: failure.ExitUsage, What: flag + " needs a confirmation",
			Why:  "the node can never return, and data that only its disks have are lost",
			Next: "blixard cluster remove " + flag + " -y " + c.Name + " confirms it in a script"}
	}
	n, err := s.awaitUnreachable(c.Name, g.Wait && (!c.Evict || c.Off))
	if err != nil {
		return nil, err
	}
	vms, err := s.vmsOn(n.GetName(), false)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(t.err, "Node %s (%s) loses its vote and its name, and can only return as a new node.\nData that only its disks have are lost.\n",
		c.Name, oneLine(n.GetStatus().GetAddress()))
	if len(vms) > 0 {
		fmt.Fprintf(t.err, "VMs placed there: %s\n", strings.Join(vms, " "))
		if !c.Off {
			fmt.Fprint(t.err, "They start elsewhere when their leases have expired, or at once with --off, if the machine is off.\n")
		}
		fmt.Fprint(t.err, "VMs that stay on their host (on_host_loss: wait) remain stopped.\n")
	}
	if err := s.printTokensOf(c.Name, "are revoked, with all tokens that were created with them"); err != nil {
		return nil, err
	}
	if !c.Off {
		return n, t.confirm(g, fmt.Sprintf("Remove %s as lost?", c.Name))
	}
	warnOff(t, c.Name)
	return n, t.confirm(g, fmt.Sprintf("Confirm that the machine of %s is off, and remove the node?", c.Name))
}

// warnOff prints the risk of confirming that a machine is off.
func warnOff(t *terminal, name string) {
	fmt.Fprintf(t.err, "You confirm that the machine of %s is off, or was switched off or rebooted since it last responded.\nIf it was not, VMs that still run there run twice.\n", name)
}

// awaitUnreachable returns a node once it no longer responds. A machine that was just switched off
// counts as responding for a few seconds. A node that still responds after that is returned too, and
// the server rejects the caller's request.
func (s *session) awaitUnreachable(name string, wait bool) (*blixardv1.Node, error) {
	settings, err := s.getSettings()
	if err != nil {
		return nil, err
	}
	p := s.newProgress()
	defer p.clearLine()
	patience := 4 * settings.GetRenew().AsDuration()
	for start := time.Now(); ; {
		n, err := s.getNode(name)
		if err != nil {
			return nil, err
		}
		if phase := n.GetStatus().GetPhase(); phase == blixardv1.NodePhase_NODE_PHASE_UNREACHABLE || phase == blixardv1.NodePhase_NODE_PHASE_LOST || !wait || time.Since(start) > patience {
			return n, nil
		}
		p.setLine("%s responded a few seconds ago: waiting until it stops responding (%ds)", name, int(time.Since(start).Seconds()))
		select {
		case <-time.After(200 * time.Millisecond):
		case <-s.ctx.Done():
			return nil, s.ctx.Err()
		}
	}
}

func (c *VersionCmd) Run(g *Globals, t *terminal) error {
	switch g.Output {
	case "json", "yaml":
		return t.printResult(g, &blixardv1.ClusterStatus{Version: versionText()}, nil)
	case "name":
		fmt.Fprintln(t.out, versionText())
		return nil
	}
	fmt.Fprintf(t.out, "blixard %s\n", versionText())
	return nil
}

// versionText returns the version set by the linker, or else the commit of the build.
func versionText() string {
	if version != "dev" {
		return version
	}
	if b, ok := debug.ReadBuildInfo(); ok {
		for _, s := range b.Settings {
			if s.Key == "vcs.revision" && len(s.Value) >= 12 {
				return "dev-" + s.Value[:12]
			}
		}
	}
	return version
}
