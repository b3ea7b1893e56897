package core

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Sender is what the network has verified about the origin of a message.
type Sender struct {
	// Key is the hash of the public key at the other end of the connection.
	Key string
	// Endorsements is a chain: the first admits Key, and each other one admits the signer of the one before.
	Endorsements []Endorsement `json:",omitempty"`
}

// Endorsement is the signed statement of a server that the cluster has admitted another server.
//
// A server that was off does not have the servers that joined meanwhile in its state, and one of
// them may lead. A certificate can't introduce them, because each former server has the CA's key.
type Endorsement struct {
	// Node and Since are the id and the Node.server_since of the admitted server.
	Node, Since uint64
	// Signer is the key of the server that admitted it.
	Signer string
}

// accepts reports whether the sender of a message is who the message claims, and may send its kind.
func (n *Node) accepts(in Receive) bool {
	// A node that was evicted after the backup can claim the new generation without a readmission.
	if n.hasState() && n.server.state.IsKeySuspended(in.Sender.Key) {
		mark.Reach("access: a message comes from a key that a restore has suspended")
		return false
	}

	envelope := in.Envelope
	from := n.peer(envelope.From)
	if from != nil && from.Key != in.Sender.Key {
		return false
	}

	// Hosts send only heartbeats and Hellos. A Raft message beside one of them would take precedence.
	if in.Raft == nil {
		// A host that the state does not have learns only that it was removed.
		if envelope.GetHeartbeat() != nil {
			return true
		}
		if envelope.GetHello() != nil {
			return from != nil && (!from.Lost || cluster.IsServer(from))
		}
	}

	// All other messages must come from a server. A lost one takes part in Raft until it has left the configuration.
	if cluster.IsServer(from) {
		needsTrust := envelope.GetForward() != nil || envelope.GetServerList() != nil
		mark.ReachIf(from.Lost && needsTrust, "access: a server that was removed as lost sends a request or a server list")
		return !from.Lost || !needsTrust
	}
	return n.endorsed(envelope.From, in.Sender.Endorsements)
}

// hasState reports whether the node is a server that has received the state.
func (n *Node) hasState() bool { return n.server != nil && n.server.state.Revision() > 0 }

// peer returns what this node has stored about another node, or nil.
func (n *Node) peer(id uint64) *logv1.Node {
	if n.hasState() {
		return n.server.state.Node(id)
	}
	return findNode(n.servers, id)
}

// endorsed reports whether a chain leads from a node to a known server. Only admissions that this
// server has not applied yet count: the state decides about all others.
func (n *Node) endorsed(id uint64, chain []Endorsement) bool {
	isAboutNode := len(chain) > 0 && chain[0].Node == id
	if n.server == nil || !isAboutNode {
		return false
	}

	// The id of this node and ServerSince are indexes of entries too, which may be newer than its state.
	knownIndex := max(n.server.state.Revision(), n.id.ID, n.id.ServerSince)
	for _, link := range chain {
		if link.Since <= knownIndex {
			mark.Reach("access: a former server presents its old endorsement")
			return false
		}
		if cluster.IsServer(n.server.state.Member(link.Signer)) {
			return true
		}

		// Until the state arrives, a new server has only the list from its admission.
		isSigner := func(s *logv1.Node) bool { return s.Key == link.Signer }
		if !n.hasState() && slices.ContainsFunc(n.servers, isSigner) {
			return true
		}
	}
	return false
}

// keyOf returns the key that the recipient of a message must have. The key is empty for a removed host.
func (n *Node) keyOf(id uint64) string {
	if p := n.peer(id); p != nil {
		return p.Key
	}
	if n.server != nil && n.server.senderKeys[id] != "" {
		return n.server.senderKeys[id]
	}
	return findNode(n.servers, id).GetKey()
}

// Contact returns the part of a node's record that other nodes need to reach and to recognise it.
func Contact(n *logv1.Node) *logv1.Node {
	return &logv1.Node{Id: n.Id, Name: n.Name, Address: n.Address, Server: n.Server, Key: n.Key}
}

// ownAddress returns where other nodes reach this one. A server may have opened its port after it started.
func (n *Node) ownAddress() string {
	if n.hasState() {
		return cmp.Or(n.cfg.Address, n.server.state.Node(n.id.ID).GetAddress(), n.id.Address)
	}
	return n.id.Address
}
