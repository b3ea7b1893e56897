package core

import (
	"cmp"

	"github.com/blixard/blixard/core/network"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file sends the network table from the leader to the hosts, and the hosts' reports back. Only a host with
// a lease gets the table. A host that is held after a restore keeps the table that its guests run with.

// hostNetwork is a host's side of the exchange. All parts survive epochs.
type hostNetwork struct {
	report *logv1.HostNetwork
	table  network.TableReceiver
	// leaseDeadline is the last Output.LeaseDeadline.
	leaseDeadline int64
	// The router has carried out routedRevision of the table. A replica may wait for awaitedRevision.
	routedRevision, awaitedRevision uint64
	withdrawing                     []string // sorted uids
}

// emitNetwork adds the changes of the table and of the lease to the output. A host with a lease defends the
// floating addresses of its table, so the lease waits for missing pages.
func (h *host) emitNetwork() {
	h.out.Network = h.network.table.Take()
	h.noteWithdrawals(h.out.Network)

	deadline := h.leaseDeadline(h.settings.GetLeaseMs())
	isNew := deadline != 0 && deadline != h.network.leaseDeadline
	if isNew && h.network.table.IsComplete() {
		h.out.LeaseDeadline = deadline
		h.network.leaseDeadline = deadline
	}
}

func (h *host) takeNetworkPage(g *logv1.Grant) {
	mustAsk := h.network.table.Receive(g.Network)
	if mustAsk {
		h.needsGrant = true
	}
}

// unrecordedNetwork returns the report in a heartbeat if it would change the state, or nil.
func (l *leader) unrecordedNetwork(heartbeat *logv1.Heartbeat) *logv1.HostNetwork {
	if heartbeat.Network == nil {
		return nil
	}

	node := l.state.Node(heartbeat.NodeId)
	report := network.CleanReport(node, heartbeat.Network, l.state.NetworkView())
	if logv1.Equal(report, node.Host.Network) {
		return nil
	}
	return report
}

// nextNetworkPage returns the page for a host that has a cursor, or nil, and notes where pushes continue.
func (l *leader) nextNetworkPage(view *hostView, cursor *logv1.NetworkCursor) *logv1.NetworkPage {
	maxRows := cmp.Or(l.cfg.PageRows, network.PageRows)
	page := l.state.NetworkTable().Page(cursor, maxRows)
	if end := page.GetTo(); end != nil {
		cursor = end
	}
	view.continueAt(cursor)
	return page
}

// continueAt sets the cursor for the next push. A host in the middle of several pages gets no pushes.
func (v *hostView) continueAt(cursor *logv1.NetworkCursor) {
	v.networkCursor = cursor
	if cursor.GetRows() != cursor.GetRemovals() {
		v.networkCursor = nil // the host asks for the rest
	}
}

// assumeCurrentTables lets a new leader push changes before the hosts' first heartbeats. A leader that shuts down
// passes on its leadership and its floating addresses at the same time. A host that lacks an earlier change asks for it.
func (l *leader) assumeCurrentTables() {
	revision := l.state.Meta().GetNetworkRevision()
	for n := range l.state.Nodes {
		if n.Host.GetEpoch() != 0 && countsAsResponding(n.Host) {
			l.viewOfHost(n.Id).networkCursor = &logv1.NetworkCursor{Rows: revision, Removals: revision}
		}
	}
}

// tablePushCost is the pause in a push of the table for each host. The leader therefore sends at most 20,000
// such messages a second. Changes during a push share the next one.
const tablePushCost = milli / 20

// tablePushBurst is the sum of pauses that the leader may skip. A small cluster then never waits,
// and no step of a large one pushes to more than 200 hosts.
const tablePushBurst = 10 * milli

// pushNetworkTable sends the hosts the changes of the table without waiting for their next heartbeat. A VM
// that has moved is unreachable until they arrive.
func (l *leader) pushNetworkTable() {
	revision := l.state.Meta().NetworkRevision
	isUnderWay := l.pushedHost != 0
	if !isUnderWay && revision == l.pushedTable {
		return
	}
	if l.now.Boot < l.nextTablePushAt {
		return
	}

	if !isUnderWay {
		l.pushedTable = revision
	}
	l.nextTablePushAt = max(l.nextTablePushAt, l.now.Boot-tablePushBurst)

	pages := map[uint64]*logv1.NetworkPage{} // by cursor: most hosts have that of the previous push
	for node := range l.state.NodesAfter(l.pushedHost) {
		// The burst is used up. A later step continues after pushedHost.
		if l.now.Boot < l.nextTablePushAt {
			return
		}
		l.pushedHost = node.Id
		l.nextTablePushAt += tablePushCost
		l.try("grant", func() { l.pushNetworkPage(node, pages) })
	}
	l.pushedHost = 0
}

// pushNetworkPage sends a host the page after its cursor, if there is one. pages caches the pages by their start.
func (l *leader) pushNetworkPage(node *logv1.Node, pages map[uint64]*logv1.NetworkPage) {
	view := l.hosts[node.Id]
	hasCursor := view != nil && view.networkCursor != nil
	if !hasCursor || !holdsLeases(node) {
		return
	}

	start := view.networkCursor.Rows
	if pages[start] == nil {
		pages[start] = l.nextNetworkPage(view, view.networkCursor)
	}
	page := pages[start]
	if page == nil {
		return
	}

	view.continueAt(page.To)
	push := &logv1.Grant{NodeId: node.Id, BootId: node.Host.BootId, Epoch: node.Host.Epoch, Network: page}
	l.sendGrant(node.Id, l.addressOf(node.Id), push)
}
