package world

import (
	"fmt"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// forged and ForgedTerm mark the content of forged messages.
const (
	Forged     = "forged"
	ForgedTerm = 1 << 63
)

// Member is the identity of a node, and what its connections prove.
type Member struct {
	core.Identity
	Sender core.Sender
}

// admission is what a new server gets from the server that has admitted it.
type admission struct {
	endorsements []core.Endorsement
	servers      []*logv1.Node
}

// UniqueName returns a new name that begins with prefix.
func (w *World) UniqueName(prefix string) string {
	w.names++
	return fmt.Sprint(prefix, "-", w.names)
}

// NewKey returns a key that no node has had.
func (m *Machine) NewKey() string { return m.w.UniqueName("key-" + m.Name) }

// endorse does what the API does when a server answers a node that joins.
func (w *World) endorse(by *Machine, cmd *logv1.Command, n *logv1.Node) {
	if (cmd.GetAddNode() == nil && cmd.GetReadmit() == nil) || !cluster.IsServer(n) || by.Daemon == nil {
		return
	}
	a := admission{endorsements: append([]core.Endorsement{{Node: n.Id, Since: n.ServerSince, Signer: by.Sender.Key}}, by.Sender.Endorsements...)}
	by.Daemon.Node.State().Servers(func(s *logv1.Node) bool {
		a.servers = append(a.servers, core.Contact(s))
		return true
	})
	w.admissions[n.Key] = a
}

// becomeServer does what the daemon of a promoted host does: it repeats its join, and restarts its node.
func (d *Daemon) becomeServer() {
	m := d.Machine
	leader := d.Machine.w.Leader()
	if leader == nil || m.CloneOf != nil || !d.Node.Status().Promoted {
		return
	}
	if n := leader.Daemon.Node.State().Member(m.Sender.Key); cluster.IsServer(n) {
		m.w.endorse(leader, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{}}}, n)
		m.StopDaemon(false)
		m.w.CountEvent("HostPromoted")
		_ = m.JoinCluster(n, nil) // fails only without a node
	}
}

// TrustAsServer keeps traitors from the key of a machine that may become a server.
func (m *Machine) TrustAsServer() {
	for i, member := range m.w.Members {
		m.w.Members[i].Server = member.Server || member.Key == m.Sender.Key
	}
}
