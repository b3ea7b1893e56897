package network

import (
	"iter"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// PageRows is the usual limit of a page: about 150 kB, which delays no lease.
const PageRows = 1000

// TableSource is the part of the state that has the table.
type TableSource struct {
	Meta           *logv1.Meta
	DefaultNetwork *logv1.NetworkSpec
	// Records returns the records whose RowRevision is later than after, by ascending RowRevision.
	Records func(after uint64) iter.Seq[proto.Message]
	// Removals returns the deletions after a revision.
	Removals func(after uint64) iter.Seq[*logv1.Removed]
}

// Page returns the next page for a host that has a cursor, or nil if the host lacks nothing. A page has more
// than maxRows rows only if one entry of the log has changed them together.
func (s TableSource) Page(from *logv1.NetworkCursor, maxRows int) *logv1.NetworkPage {
	if from.GetRows() >= s.Meta.NetworkRevision && isComplete(from) {
		return nil
	}
	now := s.Meta.Applied
	t := &logv1.NetworkTable{Revision: now, Config: &logv1.NetworkConfig{
		Cidr: s.DefaultNetwork.GetCidr(), Cidr6: Prefix6(s.Meta.ClusterId).String(), BlockLan: s.Meta.Settings.GetBlockLan(),
	}}
	t.Full = from.GetRemovals() < max(s.Meta.RemovedFloor, 1)
	if t.Full {
		from = nil
	} else {
		for r := range s.Removals(from.Removals) {
			addRemoval(t, r)
		}
	}
	page := &logv1.NetworkPage{From: from, To: &logv1.NetworkCursor{Rows: now, Removals: now}, Table: t}
	count := 0
	last := uint64(0)
	for record := range s.Records(from.GetRows()) {
		if count >= maxRows && RowRevision(record) != last {
			page.To.Rows = last
			break
		}
		s.addRow(t, record)
		count = count + 1
		last = RowRevision(record)
	}
	return page
}

func isComplete(c *logv1.NetworkCursor) bool { return c.GetRows() == c.GetRemovals() }

func (s TableSource) addRow(t *logv1.NetworkTable, record proto.Message) {
	switch r := record.(type) {
	case *logv1.VM:
		t.Endpoints = append(t.Endpoints, endpointOf(r))
	case *logv1.Node:
		t.Peers = append(t.Peers, peerOf(r, s.DefaultNetwork))
	case *logv1.ClusterNetwork:
		t.Networks = append(t.Networks, &logv1.ClusterNetwork{Name: r.Name, Uid: r.Uid, Spec: r.Spec})
	case *logv1.FloatingAddress:
		t.FloatingAddresses = append(t.FloatingAddresses, r)
	}
}

func addRemoval(t *logv1.NetworkTable, r *logv1.Removed) {
	switch r.Kind {
	case logv1.Kind_KIND_VM:
		t.RemovedEndpoints = append(t.RemovedEndpoints, r.Uid)
	case logv1.Kind_KIND_NODE:
		t.RemovedPeers = append(t.RemovedPeers, r.NodeId)
	case logv1.Kind_KIND_NETWORK:
		t.RemovedNetworks = append(t.RemovedNetworks, r.Name)
	case logv1.Kind_KIND_FLOATING_ADDRESS:
		t.RemovedFloatingAddresses = append(t.RemovedFloatingAddresses, r.Name)
	}
}
