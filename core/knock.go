package core

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The silence of a host doesn't show whether its machine is off, or only its daemon has crashed. The kernel of a
// running machine accepts or refuses a TCP connection, so the leader asks a few other hosts to knock:
//
//	Grant.knock ──► vmm.Knock ──► Observed.Heard ──► Sync.heard ──► the fence waits, at most for record.Patience
//
// An answer can only postpone a fence, so it needs no proof.

const (
	// witnessesPerRenewal is how many hosts are asked to knock in one renewal interval.
	witnessesPerRenewal = 3
	// maxKnocks limits the machines in one Grant.
	maxKnocks = 16
)

// listening is the leader's state of the search for machines that still answer.
type listening struct {
	silentHosts   []*logv1.Node // as of the last tick
	witnesses     int           // the hosts that were asked since witnessesFrom
	witnessesFrom int64
}

// listenIfSilent adds a host to silentHosts while an answer of its machine would postpone its fence.
func (l *leader) listenIfSilent(view *hostView, node *logv1.Node) {
	hasGuests := holdsLeases(node) && !node.Host.Shutdown.GetComplete()
	if !hasGuests || len(l.silentHosts) >= maxKnocks {
		return
	}

	isSilent := l.now.Boot-view.lastSyncAt >= l.maxSilence(view)
	hasPatienceLeft := l.now.Boot-view.grantedAt < record.Patience && l.state.LeastWindow(shortWindow) < record.Patience
	if isSilent && hasPatienceLeft {
		l.silentHosts = append(l.silentHosts, node)
	}
}

// knocksFor returns Grant.Knock for a host.
func (l *leader) knocksFor(witness *logv1.Node) []*logv1.Knock {
	interval := int64(l.state.Settings().GetRenewMs()) * milli
	if l.now.Boot-l.witnessesFrom >= interval {
		l.witnessesFrom = l.now.Boot
		l.witnesses = 0
	}
	if l.witnesses >= witnessesPerRenewal {
		return nil
	}

	var knocks []*logv1.Knock
	for _, node := range l.silentHosts {
		// A witness on the same machine would only hear its own kernel.
		portSpace := node.Host.Facts.GetPortSpace()
		isSameMachine := portSpace != "" && portSpace == witness.Host.Facts.GetPortSpace()
		if !isSameMachine && node.Id != witness.Id {
			knocks = append(knocks, &logv1.Knock{NodeId: node.Id, Address: node.Address})
		}
	}
	if len(knocks) > 0 {
		l.witnesses++
	}
	return knocks
}

// noteHeard notes that the machines in a Sync have answered.
func (l *leader) noteHeard(sync *logv1.Sync) {
	for _, id := range sync.Heard[:min(len(sync.Heard), maxKnocks)] {
		if view := l.hosts[id]; view != nil {
			view.heardAt = l.now.Boot
		}
	}
}
