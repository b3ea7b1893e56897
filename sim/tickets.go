package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// mayRequest reports whether a peer admits a request of this daemon, as in rpc/tickets.go. A server
// decides from its own state. A host requires a ticket of the leader.
func (d *Daemon) mayRequest(peer *Machine, purpose logv1.Purpose, object string) bool {
	m, w := d.m, d.m.w
	if peer == m {
		return true
	}
	u := cluster.Use{Holder: m.sender.Key, Target: peer.sender.Key, Purpose: purpose, Object: object}
	if peer.Server {
		state := peer.daemon.node.State()
		return state != nil && w.checkDecision(state, u, state.AllowedUse(u))
	}
	host, leader := peer.daemon.node.Status(), w.Leader()
	if m.Server && !host.Granted {
		return true
	}
	if leader == nil || w.anyPaused(leader.daemon) || !w.canTransfer(d, leader.daemon) || leader.generation != peer.generation {
		return false
	}
	state := leader.daemon.node.State()
	ticket, refusal := state.IssueTicket(u, leader.daemon.node.Status().LeaderTime)
	if !w.checkDecision(state, u, refusal) {
		return false
	}
	w.countEvent("TicketShown")
	refusal = cluster.CheckTicket(ticket, u, host.LeaderTime)
	if refusal != nil && host.Granted && host.LeaderTime.Term <= ticket.Term && !w.pausedSince(leader, w.now-int64(time.Second)) {
		w.failRun(ticketGiven, "%s has a lease, and rejects a new ticket of %s: %s", peer.Name, m.Name, refusal.Message)
	}
	return refusal == nil
}

// fetchImages requests the files of a spec from the nodes that have them, and returns an error text
// if one refuses. Files have no content here, so a host that reaches no such node has them already.
func (d *Daemon) fetchImages(a *logv1.Assignment) (err string) {
	w := d.m.w
	for _, src := range a.GetSources() {
		if len(src.Addresses) == 0 || !bytes.Contains(logv1.Encode(a.Spec), []byte(src.Artifact.Digest)) {
			continue
		}
		peer := w.byAddress[src.Addresses[0]]
		if peer == nil || peer.daemon == nil || w.anyPaused(peer.daemon) || !w.canTransfer(d, peer.daemon) || w.liveHost(peer.id) != peer {
			continue
		}
		if !d.mayRequest(peer, logv1.Purpose_PURPOSE_IMAGE, src.Artifact.Digest) {
			return "the download of an image was refused"
		}
	}
	return ""
}

// checkDecision reports whether a state has allowed a request, and checks that it has refused none
// that it orders.
func (w *World) checkDecision(state *cluster.State, u cluster.Use, refusal *logv1.Error) bool {
	w.judges.judged["access"]++
	if refusal != nil && ordersUse(state, u) {
		w.failRun(ticketGiven, "the state at %d orders a request, and refuses it: %s", state.Revision(), refusal.Message)
	}
	return refusal == nil
}

// ordersUse reports whether the orders of a state make a node send a request.
func ordersUse(state *cluster.State, u cluster.Use) bool {
	holder, target := state.Member(u.Holder), state.Member(u.Target)
	if holder == nil || target == nil {
		return false
	}
	is := func(object string, addresses ...string) bool {
		return object == u.Object && slices.Contains(addresses, target.Address) && state.NodeAt(target.Address).GetId() == target.Id
	}
	_, assignments := state.Assignments(holder.Id, 0)
	return cluster.IsServer(holder) || slices.ContainsFunc(assignments, func(a *logv1.Assignment) bool {
		return is(cluster.MoveObject(a.Uid, a.Migration.GetId()), a.Migration.GetPeerAddress()) ||
			is(a.Runner.GetStorePath(), a.RunnerAddresses...) || is(a.Fallback.GetRunner().GetStorePath(), a.RunnerAddresses...) ||
			slices.ContainsFunc(a.Sources, func(s *logv1.ArtifactSource) bool { return is(s.Artifact.Digest, s.Addresses...) })
	}) || slices.ContainsFunc(state.Preparations(holder.Id), func(p *logv1.Preparation) bool { return is(p.Runner.GetStorePath(), p.Addresses...) })
}
