package world

import (
	"fmt"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Forged and ForgedTerm mark the content of forged messages.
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
func (w *World) endorse(by *Machine, cmd *logv1.Command, node *logv1.Node) {
	isJoin := cmd.GetAddNode() != nil || cmd.GetReadmit() != nil
	if !isJoin || !cluster.IsServer(node) || by.Daemon == nil {
		return
	}

	signed := core.Endorsement{Node: node.Id, Since: node.ServerSince, Signer: by.Sender.Key}
	answer := admission{endorsements: append([]core.Endorsement{signed}, by.Sender.Endorsements...)}
	by.Daemon.Node.State().Servers(func(server *logv1.Node) bool {
		answer.servers = append(answer.servers, core.Contact(server))
		return true
	})
	w.admissions[node.Key] = answer
}

// becomeServer does what the daemon of a promoted host does: it repeats its join, and restarts its node.
func (d *Daemon) becomeServer() {
	m := d.Machine
	leader := d.Machine.w.Leader()
	if leader == nil || m.CloneOf != nil || !d.Node.Status().Promoted {
		return
	}
	node := leader.Daemon.Node.State().Member(m.Sender.Key)
	if !cluster.IsServer(node) {
		return
	}

	join := &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{}}}
	m.w.endorse(leader, join, node)
	m.StopDaemon(false)
	m.w.CountEvent("HostPromoted")
	_ = m.JoinCluster(node, nil) // fails only without a node
}

// TrustAsServer keeps traitors from the key of a machine that may become a server.
func (m *Machine) TrustAsServer() {
	for i, member := range m.w.Members {
		if member.Key == m.Sender.Key {
			m.w.Members[i].Server = true
		}
	}
}
