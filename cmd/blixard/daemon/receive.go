package daemon

import (
	"slices"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// An evicted server still has its key, and a node that has missed the eviction still lists that key. So the
// daemon screens the messages of other nodes with mtls.Guard before its node gets them.

// deliverInput passes an input from the network to the node. The input is dropped if no node runs.
func (d *daemon) deliverInput(in core.Input) {
	if message, ok := in.(core.Receive); ok {
		if !d.screenMessage(message) {
			return
		}

		if len(message.Sender.Endorsements) > 0 {
			message.Sender.Endorsements = trustedEndorsements(message.Sender, d.Status().Servers, d.distrusts)
			in = message
		}
		if len(message.Envelope.GetSnapshot()) > 0 {
			message.LoadSnapshot(d.Status) // on the goroutine of the connection, so that the loop doesn't wait
			in = message
		}
	}

	if live := d.live.Load(); live != nil {
		live.inbox.Put(in)
	}
}

// distrusts reports whether key belongs to a stored server that may have been evicted, so that TLS must reject it.
func (d *daemon) distrusts(key string) bool {
	servers := d.Status().Servers
	if len(servers) < 2 { // no other server could report an eviction
		return false
	}
	if serverWithKey(servers, key) == nil || key == d.tls.Key() {
		return false
	}

	contacts := func() []mtls.Contact { return contactsOf(servers) }
	return !d.guard.Accepts(key, contacts)
}

// serverWithKey returns the server that has a key, or nil.
func serverWithKey(servers []*logv1.Node, key string) *logv1.Node {
	for _, server := range servers {
		if server.Key == key {
			return server
		}
	}
	return nil
}

// trustedEndorsements returns the endorsements of a sender, up to the first one whose signer may have been evicted.
// Otherwise that server could return with a new key, as the leader of a server that has missed the eviction.
func trustedEndorsements(sender core.Sender, stored []*logv1.Node, distrusts func(key string) bool) []core.Endorsement {
	if serverWithKey(stored, sender.Key) != nil { // a stored server needs none
		return sender.Endorsements
	}

	for i, endorsement := range sender.Endorsements {
		if distrusts(endorsement.Signer) {
			return sender.Endorsements[:i]
		}
	}
	return sender.Endorsements
}

// screenMessage reports whether the node may get a message. A list of servers that a host must not accept is removed from it.
func (d *daemon) screenMessage(message core.Receive) bool {
	if d.distrusts(message.Sender.Key) {
		return false
	}

	list := serverListOf(message)
	if list == nil || len(*list) == 0 {
		return true
	}
	status := d.Status()
	if status.Identity.Server {
		return true
	}
	if !d.screenServerList(*list, status.Servers) {
		*list = nil
	}

	// The servers that have confirmed the list may have shown that its sender is evicted.
	return !d.distrusts(message.Sender.Key)
}

// serverListOf returns the field of a message that lists the servers, or nil if the message has no such field.
func serverListOf(message core.Receive) *[]*logv1.Node {
	if grant := message.Envelope.GetGrant(); grant != nil {
		return &grant.Servers
	}
	if directory := message.Envelope.GetServerList(); directory != nil {
		return &directory.Servers
	}
	return nil
}

// screenServerList reports whether a host may replace its stored servers with the received ones. If the two
// differ, it also logs a refusal.
func (d *daemon) screenServerList(received, stored []*logv1.Node) bool {
	isChange := !slices.EqualFunc(received, stored, func(a, b *logv1.Node) bool { return a.Key == b.Key })

	// The stored servers are asked at their new addresses, because all of them may have moved. Their keys identify them.
	contacts := contactsOf(stored)
	for i, contact := range contacts {
		if server := serverWithKey(received, contact.Key); server != nil {
			contacts[i].Address = server.Address
		}
	}

	if len(contacts) > 1 && !d.guard.AcceptsList(contacts) {
		if isChange {
			d.guard.WarnOfList()
		}
		return false
	}
	return true
}
