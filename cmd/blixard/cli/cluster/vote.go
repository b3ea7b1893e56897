package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type nodePromoteCmd struct {
	Name string `arg:"" help:"Name of the node." predictor:"node"`
}

func (c *nodePromoteCmd) Run(s *session.Session) error {
	n, err := getNode(s, c.Name)
	if err != nil {
		return err
	}
	if !n.GetStatus().GetServer() {
		err := s.Confirm(fmt.Sprintf("Make %s a server? A server has the keys and secrets of the cluster, and stays a server until it is removed.", c.Name))
		if err != nil {
			return err
		}
	}
	return changeVote(s, true, func(id string) (*blixardv1.Node, error) {
		return s.API.Node.PromoteNode(s.Context(), &blixardv1.PromoteNodeRequest{RequestId: id, Name: c.Name, Uid: n.GetUid()})
	})
}

type nodeDemoteCmd struct {
	Name string `arg:"" help:"Name of the server." predictor:"node"`
}

func (c *nodeDemoteCmd) Run(s *session.Session) error {
	err := changeVote(s, false, func(id string) (*blixardv1.Node, error) {
		return s.API.Node.DemoteNode(s.Context(), &blixardv1.DemoteNodeRequest{RequestId: id, Name: c.Name})
	})
	if err == nil && s.Format.IsTable() {
		fmt.Fprintf(s.Err, "%s still has the keys of the cluster. If you don't trust it: blixard cluster remove --evict %[1]s\n", c.Name)
	}
	return err
}

// changeVote requests a promotion or demotion, waits for it, and prints the node and what the cluster now survives.
func changeVote(s *session.Session, vote bool, request func(id string) (*blixardv1.Node, error)) error {
	return s.RunChange(func(id string) error {
		n, err := request(id)
		if err == nil && s.Flags.Wait {
			n, err = awaitVote(s, n, vote)
		}
		if err != nil {
			return err
		}
		tab := nodeTable(n)
		if m, err := getCluster(s); err == nil && s.Flags.Wait && m.GetRevision() >= n.GetRevision() {
			tab.Notes = append(tab.Notes, output.OneLine(m.GetStatus().GetMessage()))
		}
		return s.Print(n, tab)
	})
}

// awaitVote returns a node once it votes, or once it no longer does.
func awaitVote(s *session.Session, n *blixardv1.Node, vote bool) (*blixardv1.Node, error) {
	name := n.GetName()
	uid := n.GetUid()
	verb := "demote"
	if vote {
		verb = "promote"
	}
	p := s.NewProgress()
	defer p.Clear()
	for start := time.Now(); ; {
		// Calls fail while the leader changes, and while a promoted host restarts its node.
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
		now, err := s.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: name})
		cancel()
		switch {
		case connect.CodeOf(err) == connect.CodeNotFound, err == nil && (now.GetUid() != uid || now.GetSpec().GetDemoted() == vote):
			return nil, &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("%s %s: not done", verb, name),
				Why: "another request has changed or removed the node", Next: "blixard events"}
		case err == nil && now.GetStatus().GetVoter() == vote:
			return now, nil
		case err == nil:
			n = now
		}
		why := cmp.Or(n.GetStatus().GetVoteMessage(), "a majority of the servers must agree")
		p.Set("%s (%ds)", why, int(time.Since(start).Seconds()))
		select {
		case <-time.After(100 * time.Millisecond):
		case <-s.Context().Done():
			f := &failure.Failure{Code: failure.ExitTimeout,
				What: fmt.Sprintf("%s %s: not done within %s; the cluster continues", verb, name, s.TimeLimit()), Why: why, Next: "blixard cluster status"}
			if errors.Is(s.Context().Err(), context.Canceled) {
				f.Code = failure.ExitInterrupted
				f.What = fmt.Sprintf("%s %s: interrupted; the cluster continues", verb, name)
			}
			return nil, f
		}
	}
}

// printStandbyNote explains an invitation for a standby server. asked is the role that the user has chosen.
func printStandbyNote(s *session.Session, asked blixardv1.NodeRole) {
	subject := "The machine"
	absence := "too long"
	if asked != blixardv1.NodeRole_NODE_ROLE_STANDBY {
		subject = "A voter is lost, so the machine"
	}
	if settings, err := getSettings(s); err == nil {
		absence = settings.GetServerAbsence().AsDuration().String()
	}
	fmt.Fprintf(s.Err, "%s joins as a server without a vote. It votes when a voter is removed, or has been absent for %s.\n"+
		"A server has the keys of the cluster. To add only a host: blixard node invite --role host\n", subject, absence)
}
