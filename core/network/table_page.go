package network

import (
	"iter"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// PageRows is the usual limit of a page: about 150 kB, which delays no lease.
const PageRows = 1000

// PublicSourcesClusterVersion is the cluster version from which all hosts accept the sources of public clients: see netplan.Peer.PublicSource.
const PublicSourcesClusterVersion = 2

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
	table := &logv1.NetworkTable{
		Revision: now,
		Config: &logv1.NetworkConfig{
			Cidr:     s.DefaultNetwork.GetCidr(),
			Cidr6:    Prefix6(record.OriginID(s.Meta)).String(),
			BlockLan: s.Meta.Settings.GetBlockLan(),

			PublicSources: s.Meta.Settings.GetClusterVersion() >= PublicSourcesClusterVersion,
		},
	}

	// A host begins again if it has nothing, or lacks deletions that the state no longer has.
	table.Full = from.GetRemovals() == 0 || from.GetRemovals() < s.Meta.RemovedFloor
	if table.Full {
		from = nil
	} else {
		for removed := range s.Removals(from.Removals) {
			addRemoval(table, removed)
		}
	}

	// A cursor is a revision, so a page can end only between two revisions.
	page := &logv1.NetworkPage{From: from, To: &logv1.NetworkCursor{Rows: now, Removals: now}, Table: table}
	rows := 0
	var lastRevision uint64
	for record := range s.Records(from.GetRows()) {
		if rows >= maxRows && RowRevision(record) != lastRevision {
			page.To.Rows = lastRevision
			break
		}
		s.addRow(table, record)
		rows++
		lastRevision = RowRevision(record)
	}
	return page
}

func isComplete(c *logv1.NetworkCursor) bool { return c.GetRows() == c.GetRemovals() }

func (s TableSource) addRow(table *logv1.NetworkTable, record proto.Message) {
	switch r := record.(type) {
	case *logv1.VM:
		table.Endpoints = append(table.Endpoints, endpointOf(r))
	case *logv1.Node:
		table.Peers = append(table.Peers, peerOf(r, s.DefaultNetwork))
	case *logv1.ClusterNetwork:
		table.Networks = append(table.Networks, &logv1.ClusterNetwork{Name: r.Name, Uid: r.Uid, Project: r.Project, Spec: r.Spec})
	case *logv1.FloatingAddress:
		table.FloatingAddresses = append(table.FloatingAddresses, r)
	}
}

func addRemoval(table *logv1.NetworkTable, removed *logv1.Removed) {
	switch removed.Kind {
	case logv1.Kind_KIND_VM:
		table.RemovedEndpoints = append(table.RemovedEndpoints, removed.Uid)
	case logv1.Kind_KIND_NODE:
		table.RemovedPeers = append(table.RemovedPeers, removed.NodeId)
	case logv1.Kind_KIND_NETWORK:
		table.RemovedNetworks = append(table.RemovedNetworks, removed.Name)
	case logv1.Kind_KIND_FLOATING_ADDRESS:
		table.RemovedFloatingAddresses = append(table.RemovedFloatingAddresses, removed.Name)
	}
}
