package check

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/lan"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// floatingChecker checks floating addresses:
//   - The entry that makes a holder suspect, drains it or records its shutdown moves the address, if a host is ready.
//   - No entry moves an address away from a host that is ready.
//   - A host gives up an address of its table only without a lease, and at an answer of another machine.
//   - A host without a lease keeps no address at which another machine answers.
//   - No host takes the address of a machine outside the cluster.
//
// floatingMismatches adds that each address of a healed world has one holder, to which the clients send.
type floatingChecker struct {
	records map[string]*logv1.FloatingAddress // by key
	// held has the addresses of each machine after the last step of its router.
	held map[*world.Machine][]heldAddress
}

type heldAddress struct {
	address netip.Addr
	uid     string
	since   int64
}

const (
	addressMoves  = "a floating address is on a host that is ready"
	addressIsKept = "a floating address is not given up without cause"
	addressYields = "a floating address is not taken from another machine"
)

func (ck *floatingChecker) subscribe(w *env) {
	ck.held = map[*world.Machine][]heldAddress{}
	ck.records = map[string]*logv1.FloatingAddress{}
	w.onGap(func(s *cluster.State) { ck.records = newest.All[*logv1.FloatingAddress](newest.RecordsOf(s)) })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	on(w, func(e world.HolderStepped) { ck.onStep(w, e) })
}

// isReadyHolder reports whether a node, which may be nil, can hold the addresses of the LAN and will stay.
func isReadyHolder(n *logv1.Node) bool {
	return n != nil && fit.Responds(n) && !n.Lost && n.Drain == nil && n.Host.Shutdown == nil && n.Host.Network.GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT
}

func (ck *floatingChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	for i := range entry {
		was := ck.records[entry[i].Key]
		is, _ := entry[i].Record.(*logv1.FloatingAddress)
		if is == nil {
			delete(ck.records, entry[i].Key)
			continue
		}
		if was.GetUid() == is.Uid && was.NodeId != is.NodeId && is.UsedBy == "" && isReadyHolder(n.Nodes[was.NodeId]) {
			w.FailRun(addressIsKept, "index %d: %s moves from node %d, which is ready, to node %d", n.Index, is.Address, was.NodeId, is.NodeId)
		}
		ck.records[entry[i].Key] = is
	}
	for _, f := range world.SortedValues(ck.records) {
		w.checks["floating"]++
		isOfBackup := isUnconfirmed(n.Meta) && n.Nodes[f.NodeId].GetHost().GetUnsearched()
		if f.UsedBy == "" && !isOfBackup && !isReadyHolder(n.Nodes[f.NodeId]) && slices.ContainsFunc(world.SortedValues(n.Nodes), isReadyHolder) {
			w.FailRun(addressMoves, "index %d: %s stays on node %d, and another host is ready\n%s", n.Index, f.Address, f.NodeId, w.DescribeNodes())
		}
	}
}

func (ck *floatingChecker) onStep(w *env, e world.HolderStepped) {
	m := e.Machine
	if e.Ended {
		delete(ck.held, m)
		return
	}
	hasLease := m.Floating.LeaseDeadline > m.BootTime()
	rows := m.Floating.Rows
	for _, h := range ck.held[m] {
		isAssigned := slices.ContainsFunc(rows, func(f *logv1.FloatingAddress) bool { return f.Uid == h.uid && f.NodeId == m.ID && f.Verified })
		mayExpire := !slices.Contains(e.Actions, netplan.HolderAction{Verb: netplan.Release, Address: h.address}) && w.PausedSince(m, h.since-2e9) // until a tick
		if isAssigned && !m.Floating.Holds(h.address) && (hasLease || e.Answered != h.address) && !mayExpire {
			w.FailRun(addressIsKept, "%s has lost %s (lease: %v, answer: %v)", m.Name, h.address, hasLease, e.Answered == h.address)
		}
	}
	ck.held[m] = nil
	for _, f := range rows {
		a := netip.MustParseAddr(f.Address)
		if !m.Floating.Holds(a) {
			continue
		}
		ck.held[m] = append(ck.held[m], heldAddress{a, f.Uid, w.Now})
		if f.Address == lan.PrinterAddress {
			w.FailRun(addressYields, "%s holds %s, at which a printer answers", m.Name, a)
		}
		if rival := m.Floating.Rival(a); e.Ticked && !hasLease && rival != nil {
			w.FailRun(addressYields, "%s keeps %s without a lease, and %s answers at it", m.Name, a, rival.Name)
		}
	}
}

// floatingMismatches returns how the floating addresses of a host with a lease differ from the state.
func (w *env) floatingMismatches(v *cluster.State, m *world.Machine) (why []string) {
	node := v.Node(m.ID)
	if !m.IsMember || m.Generation != w.Generation || !fit.Responds(node) || node.Lost {
		return nil
	}
	for _, a := range m.Floating.Held() {
		if f := v.FloatingAddress(a.String()); f.GetNodeId() != m.ID {
			why = append(why, fmt.Sprintf("%s still holds %s", m.Name, a))
		}
	}
	for _, f := range v.FloatingAddresses() {
		switch a := netip.MustParseAddr(f.Address); {
		case f.NodeId != m.ID:
		case !m.Floating.Holds(a) || m.Floating.LeaseDeadline <= m.BootTime():
			why = append(why, fmt.Sprintf("%s does not hold %s with a lease", m.Name, a))
		case m.Floating.Rival(a) != nil:
			why = append(why, fmt.Sprintf("%s and %s both hold %s", m.Name, m.Floating.Rival(a).Name, a))
		case w.Net.Caches[a] != m.Floating:
			why = append(why, fmt.Sprintf("%s holds %s, and clients send to another host", m.Name, a))
		}
	}
	return why
}
