package cluster

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// Cmd is 'blixard cluster'.
type Cmd struct {
	Init   initCmd   `cmd:"" help:"Create a cluster with this node as its first member."`
	Join   joinCmd   `cmd:"" help:"Add this node to an existing cluster."`
	Status statusCmd `cmd:"" help:"Show cluster members and health."`
	Remove removeCmd `cmd:"" help:"Remove a node from the cluster."`
	CA     caCmd     `cmd:"" name:"ca" help:"Show or replace the cluster's CA."`
	Pins   pinsCmd   `cmd:"" help:"Show or change the flake inputs of NixOS VMs."`

	Backup  backupCmd     `cmd:"" help:"Back up the cluster state (no disks) to a file."`
	Restore restoreCmd    `cmd:"" help:"Restore a cluster from a backup after permanent loss of quorum."`
	Off     confirmOffCmd `cmd:"" name:"confirm-off" help:"Confirm after a restore that the old machines are off, so that VMs start at once."`
	Rejoin  rejoinCmd     `cmd:"" help:"Add a surviving node to the restored cluster."`

	Settings settingsCmd `cmd:"" help:"Show or change leases, overcommit and network rules."`
}

// AdvertiseFlag is for commands that make the local cluster open a port.
type AdvertiseFlag struct {
	Advertise string `placeholder:"HOST:PORT" help:"Address or DNS name of this node, if it has no port yet (default: its address, port 7946)."`
}

// NodeFlags configure the node that a command starts if none runs on this machine.
type NodeFlags struct {
	Allow      []string `enum:"process,nix" placeholder:"KIND" help:"VMs that may run programs on this host: process, nix or both (default: neither)."`
	AllowInput []string `placeholder:"PATH|HOST" help:"Path or internal server that flakes may use as an input, or any."`
}

// demand returns the node to start for a command that creates or joins a cluster.
func (f *NodeFlags) demand() local.Demand {
	return local.Demand{Policy: local.StartAlways, NoInit: true, Allow: f.Allow, AllowInputs: f.AllowInput}
}

type initCmd struct {
	CA          string `name:"ca" placeholder:"FILE" help:"PEM file with the certificate and the key of your own CA (default: a new CA)." predictor:"file"`
	NetworkCIDR string `name:"network-cidr" placeholder:"CIDR" help:"IPv4 range of the default network (default: a /16 that overlaps no route)."`
	AdvertiseFlag
	NodeFlags
	SettingsFlags
}

func (c *initCmd) LocalNode() local.Demand { return c.demand() }

func (c *initCmd) Run(s *session.Session) error {
	settings, err := c.toSettings("blixard cluster init", resource.DefaultSettings())
	if err != nil {
		return err
	}
	ca, err := readCA(c.CA)
	if err != nil {
		return err
	}
	r, err := s.API.Cluster.CreateCluster(s.Context(), &blixardv1.CreateClusterRequest{
		Settings: settings, Ca: ca, Advertise: c.Advertise, NetworkCidr: c.NetworkCIDR,
	})
	if err != nil {
		return err
	}
	if err := awaitMember(s, r, true); err != nil {
		return err
	}
	if !s.Format.IsData() {
		fmt.Fprintf(s.Out, "Cluster %s has its first node. 'blixard node invite' adds a machine, and 'blixard user invite NAME' a user.\n", r.GetId())
		return nil
	}
	return s.PrintData(r)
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
