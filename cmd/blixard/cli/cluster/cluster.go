package cluster

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Cmd has the commands of 'blixard cluster' that work from any machine.
type Cmd struct {
	Status statusCmd `cmd:"" help:"Show cluster members and health."`
	Remove removeCmd `cmd:"" help:"Remove a node from the cluster."`
	CA     caCmd     `cmd:"" name:"ca" help:"Show or replace the cluster's CA."`
	Pins   pinsCmd   `cmd:"" help:"Show or change the flake inputs of NixOS VMs."`

	Backup backupCmd `cmd:"" help:"Back up the cluster state (no disks) to a file."`

	ReviewAccess reviewAccessCmd `cmd:"" help:"Let the users, tokens and nodes of a restored backup work again."`
	ConfirmOff   confirmOffCmd   `cmd:"" help:"Confirm after a restore that each old machine has rejoined or stays off."`
	AcceptDisks  acceptDisksCmd  `cmd:"" help:"List the disks that were found after a restore, and accept them."`

	Settings settingsCmd `cmd:"" help:"Show or change leases, overcommit and network rules."`
}

// AdvertiseFlag is for commands that make the local cluster open a port.
type AdvertiseFlag struct {
	Advertise string `placeholder:"HOST:PORT" help:"Address or DNS name of this node, if it has no port yet (default: its address, port 7946)."`
}

// getCluster returns the brief status, which lists only the servers.
func getCluster(s *session.Session) (*blixardv1.Cluster, error) {
	return s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Brief: true})
}

type statusCmd struct {
	Hash bool `help:"Show a hash of the state, which is the same on all servers at the same revision."`
}

func (c *statusCmd) Run(s *session.Session) error {
	m, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Rehearse: true, Hash: c.Hash})
	if err != nil {
		return err
	}
	st := m.GetStatus()
	if s.Format.IsTable() {
		fmt.Fprintf(s.Out, "Cluster:  %s\nAsked:    %s (%s)\nLeader:   %s",
			cmp.Or(m.GetId(), "none"), cmp.Or(st.GetNode(), "?"), st.GetVersion(), cmp.Or(st.GetLeader(), "none known"))
		if m.GetRevision() != 0 { // only servers have a revision
			fmt.Fprintf(s.Out, "\nRevision: %d of %d", m.GetRevision(), st.GetCommittedRevision())
		}
		if st.GetStateHash() != "" {
			fmt.Fprintf(s.Out, ", state %s", st.StateHash)
		}
		if st.GetCaExpireTime() != nil {
			fmt.Fprintf(s.Out, "\nExpires:  this node's certificate %s (renews itself), the CA %s", output.Date(st.CertificateExpireTime),
				output.Date(st.CaExpireTime))
		}
		fmt.Fprintf(s.Out, "\n%s\n", output.OneLine(st.GetMessage()))
		if st.GetRehearsal() != "" {
			fmt.Fprintln(s.Out, output.OneLine(st.Rehearsal))
		}
		fmt.Fprintln(s.Out, openEvictions(s, m))
		if len(st.GetNodes()) == 0 {
			return nil
		}
	}
	if m.GetRevision() == 0 { // a host has only the list of servers
		return s.Print(m, serverTable(st.GetNodes()))
	}
	return s.Print(m, nodeTable(st.GetNodes()...))
}

// serverTable lists servers with the few fields that a host stores about them.
func serverTable(nodes []*blixardv1.Node) output.Table {
	t := output.Table{Head: []string{"NAME", "SERVER", "ADDRESS"}, Wide: []string{"UID"}}
	for _, n := range nodes {
		t.AddRow(n.GetName(), n.GetName(), serverText(n), n.GetStatus().GetAddress(), n.GetUid())
	}
	return t
}
