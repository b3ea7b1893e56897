package world

import (
	"bytes"
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// mayRequest reports whether the gate of a peer admits a request of this daemon.
func (d *Daemon) mayRequest(peer *Machine, purpose logv1.Purpose, object string) bool {
	if peer == d.Machine {
		return true
	}

	use := access.TicketUse{Holder: d.Machine.Sender.Key, Target: peer.Sender.Key, Purpose: purpose, Object: object}
	if !peer.Server {
		return d.mayRequestAtHost(peer, use)
	}

	// A server decides by its own state, and confirms a refusal with a linearizable read.
	node := peer.Daemon.Moment()
	node.Current = nil
	if leader := peer.Daemon.reachableLeader(); leader != nil {
		node.Current = leader.Daemon.Node.State()
	}
	err := node.AdmitUse(use, "")
	peer.w.publishDecision(node.Current, use, err)
	return err == nil
}

// mayRequestAtHost asks the leader for a ticket, and shows it to a host.
func (d *Daemon) mayRequestAtHost(host *Machine, use access.TicketUse) bool {
	w := host.w
	target := host.Daemon.Moment()
	leader := d.reachableLeader()
	if leader == nil { // a host without a lease admits its servers without a ticket
		return target.AdmitUse(use, "") == nil
	}

	issuer := leader.Daemon.Moment()
	issued, err := issuer.IssueTicket(use, host.Address())
	isAtRecordedAddress := issuer.Current.NodeAt(host.Address()).GetKey() == use.Target
	if !isAtRecordedAddress { // the holder would refuse the connection
		return false
	}
	w.publishDecision(issuer.Current, use, err)
	if err != nil {
		return false
	}

	w.CountEvent("TicketShown")
	err = target.AdmitUse(use, issued.Signed)
	if refusal, _ := apierr.Refused(err); refusal != nil && leader.Generation == host.Generation {
		Emit(w, TicketRejected{d.Machine, host, leader, issued.Ticket, refusal})
	}
	return err == nil
}

// reachableLeader returns the leader if it would answer this daemon now, and otherwise nil.
func (d *Daemon) reachableLeader() *Machine {
	w := d.Machine.w
	leader := w.Leader()
	if leader == nil || w.anyPaused(leader.Daemon) || !w.canTransfer(d, leader.Daemon) {
		return nil
	}
	return leader
}

// publishDecision shows the checkers the answer of a gate, unless the gate has failed to decide.
func (w *World) publishDecision(state *cluster.State, use access.TicketUse, err error) {
	hasDecided := err == nil || apierr.IsDenial(err)
	if hasDecided && state != nil {
		refusal, _ := apierr.Refused(err)
		Emit(w, UseDecided{state, use, refusal})
	}
}

// fetchImages requests the files of a spec from the first server that answers, and returns an error text
// if that refuses. Files have no content here, so a host that reaches no server has them already.
func (d *Daemon) fetchImages(a *logv1.Assignment) (err string) {
	for _, server := range d.Node.Status().Servers {
		peer := d.Machine.w.byAddress[server.Address]
		if !d.canDownloadFrom(peer) {
			continue
		}

		for _, ref := range a.GetArtifacts() {
			isInSpec := bytes.Contains(logv1.Encode(a.Spec), []byte(ref.Digest))
			if isInSpec && !d.mayRequest(peer, logv1.Purpose_PURPOSE_IMAGE, ref.Digest) {
				return "the download of an image was refused"
			}
		}
		break
	}
	return ""
}

// canDownloadFrom reports whether a machine, which may be nil, is a host that would answer this daemon now.
func (d *Daemon) canDownloadFrom(peer *Machine) bool {
	if peer == nil || peer.Daemon == nil {
		return false
	}

	w := d.Machine.w
	answers := !w.anyPaused(peer.Daemon) && w.canTransfer(d, peer.Daemon)
	return answers && w.LiveHost(peer.ID) == peer
}

// canTransfer reports whether two daemons are running and connected in both directions.
func (w *World) canTransfer(a, b *Daemon) bool {
	return a.Machine.Daemon == a && b.Machine.Daemon == b && w.Net.IsConnected(a.Machine.Index, b.Machine.Index)
}

// anyPaused reports whether any of the daemons is paused or suspended, which stalls a transfer.
func (w *World) anyPaused(of ...*Daemon) bool {
	return slices.ContainsFunc(of, func(d *Daemon) bool {
		isAlive := d.Machine.Daemon == d
		return isAlive && (d.Paused || d.Machine.IsAsleep())
	})
}
