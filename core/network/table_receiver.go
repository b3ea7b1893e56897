package network

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// A TableReceiver turns the pages that reach a host into a sequence of changes without gaps. Each change leads to the
// table of one revision of the state. The zero value has received nothing.
type TableReceiver struct {
	cursor *logv1.NetworkCursor
	// pending is the sum of the pages since the last Take.
	pending *logv1.NetworkTable
}

// Cursor returns what the host has received.
func (r *TableReceiver) Cursor() *logv1.NetworkCursor { return r.cursor }

// IsComplete reports whether no page of a change is missing.
func (r *TableReceiver) IsComplete() bool { return isComplete(r.cursor) }

// Receive adds a page, which may be nil, and reports whether the host should ask for the next one.
//
// A page fits if it begins at or before the cursor, and ends after it. A page has the newest version of each row,
// so an overlap does no harm.
func (r *TableReceiver) Receive(p *logv1.NetworkPage) (more bool) {
	if p.GetTable() == nil {
		return false
	}

	cursor := r.cursor
	if p.Table.Full {
		if p.To.GetRemovals() <= cursor.GetRemovals() {
			mark.ReachIf(p.To.GetRemovals() < cursor.GetRemovals(), "networks: an outdated full table arrives")
			return false
		}
		mark.ReachIf(r.pending != nil, "networks: a full table replaces an incomplete change")
		r.pending = nil
	} else {
		isOutdated := p.To.GetRemovals() < cursor.GetRemovals() || p.To.GetRows() <= cursor.GetRows()
		if isOutdated {
			mark.ReachIf(p.To.GetRows() > cursor.GetRows(), "networks: a page has newer rows but older removals")
			return false
		}
		leavesGap := cursor == nil || p.From.GetRows() > cursor.Rows || p.From.GetRemovals() > cursor.Removals
		if leavesGap {
			mark.ReachIf(cursor != nil, "networks: a page would leave a gap")
			return true
		}
	}

	r.pending = mergePage(r.pending, p.Table)
	r.cursor = p.To
	return !isComplete(r.cursor)
}

// Take returns the change since its last result. The result is nil without a change, and while pages are missing.
func (r *TableReceiver) Take() (change *logv1.NetworkTable) {
	if isComplete(r.cursor) {
		change = r.pending
		r.pending = nil
	}
	return change
}

// mergePage returns the change that has the effect of a, followed by b. a may be nil.
func mergePage(a, b *logv1.NetworkTable) *logv1.NetworkTable {
	if a == nil {
		return b
	}
	return &logv1.NetworkTable{
		Full:     a.Full,
		Revision: b.Revision,
		Config:   b.Config,

		Networks:          mergeRows(a.Networks, b.Networks, b.RemovedNetworks, (*logv1.ClusterNetwork).GetName),
		Peers:             mergeRows(a.Peers, b.Peers, b.RemovedPeers, (*logv1.Peer).GetNodeId),
		Endpoints:         mergeRows(a.Endpoints, b.Endpoints, b.RemovedEndpoints, (*logv1.Endpoint).GetUid),
		FloatingAddresses: mergeRows(a.FloatingAddresses, b.FloatingAddresses, b.RemovedFloatingAddresses, (*logv1.FloatingAddress).GetAddress),

		RemovedNetworks:          slices.Concat(a.RemovedNetworks, b.RemovedNetworks),
		RemovedPeers:             slices.Concat(a.RemovedPeers, b.RemovedPeers),
		RemovedEndpoints:         slices.Concat(a.RemovedEndpoints, b.RemovedEndpoints),
		RemovedFloatingAddresses: slices.Concat(a.RemovedFloatingAddresses, b.RemovedFloatingAddresses),
	}
}

// mergeRows returns the rows of earlier that are neither removed nor replaced, followed by those of later.
func mergeRows[R any, K comparable](earlier, later []R, removed []K, key func(R) K) []R {
	gone := map[K]bool{}
	for _, k := range removed {
		gone[k] = true
	}
	for _, row := range later {
		gone[key(row)] = true
	}

	kept := slices.DeleteFunc(slices.Clone(earlier), func(row R) bool { return gone[key(row)] })
	return append(kept, later...)
}
