package world

import (
	"bytes"
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// mayRequest reports whether a peer admits a request of this daemon, as in package rpc/gate. A server decides
// from its own state, and confirms a refusal with a linearizable read. A host requires a ticket of the leader.
func (d *Daemon) mayRequest(peer *Machine, purpose logv1.Purpose, object string) bool {
	m := d.Machine
	w := d.Machine.w
	if peer == m {
		return true
	}
	u := access.Use{Holder: m.Sender.Key, Target: peer.Sender.Key, Purpose: purpose, Object: object}
	if peer.Server {
		state := peer.Daemon.Node.State()
		if l := w.Leader(); state != nil && state.AllowedUse(u) != nil && l != nil && !w.anyPaused(l.Daemon) && w.canTransfer(peer.Daemon, l.Daemon) {
			state = l.Daemon.Node.State()
		}
		return state != nil && w.allowsUse(state, u, state.AllowedUse(u))
	}
	host := peer.Daemon.Node.Status()
	leader := w.Leader()
	if m.Server && !host.Granted {
		return true
	}
	if leader == nil || w.anyPaused(leader.Daemon) || !w.canTransfer(d, leader.Daemon) || leader.Generation != peer.Generation {
		return false
	}
	state := leader.Daemon.Node.State()
	ticket, refusal := state.IssueTicket(u, leader.Daemon.Node.Status().LeaderTime)
	if !w.allowsUse(state, u, refusal) {
		return false
	}
	w.CountEvent("TicketShown")
	if refusal = access.CheckTicket(ticket, u, host.LeaderTime); refusal != nil {
		Emit(w, TicketRejected{m, peer, leader, ticket, refusal})
	}
	return refusal == nil
}

// fetchImages requests the files of a spec from the nodes that have them, and returns an error text
// if one refuses. Files have no content here, so a host that reaches no such node has them already.
func (d *Daemon) fetchImages(a *logv1.Assignment) (err string) {
	w := d.Machine.w
	for _, src := range a.GetSources() {
		if len(src.Addresses) == 0 || !bytes.Contains(logv1.Encode(a.Spec), []byte(src.Artifact.Digest)) {
			continue
		}
		peer := w.byAddress[src.Addresses[0]]
		if peer == nil || peer.Daemon == nil || w.anyPaused(peer.Daemon) || !w.canTransfer(d, peer.Daemon) || w.LiveHost(peer.ID) != peer {
			continue
		}
		if !d.mayRequest(peer, logv1.Purpose_PURPOSE_IMAGE, src.Artifact.Digest) {
			return "the download of an image was refused"
		}
	}
	return ""
}

// allowsUse publishes the decision of a state about a request, and reports whether the request is allowed.
func (w *World) allowsUse(state *cluster.State, u access.Use, refusal *logv1.Error) bool {
	Emit(w, UseDecided{state, u, refusal})
	return refusal == nil
}

// canTransfer reports whether two daemons are running and connected in both directions.
func (w *World) canTransfer(a, b *Daemon) bool {
	return a.Machine.Daemon == a && b.Machine.Daemon == b && w.Net.IsConnected(a.Machine.Index, b.Machine.Index)
}

// anyPaused reports whether any of the daemons is paused or suspended, which stalls a transfer.
func (w *World) anyPaused(of ...*Daemon) bool {
	return slices.ContainsFunc(of, func(d *Daemon) bool { return d.Machine.Daemon == d && (d.Paused || d.Machine.AsleepUntil > w.Now) })
}
