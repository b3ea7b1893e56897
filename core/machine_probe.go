package core

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The silence of a host doesn't show whether its machine is off, or only its daemon has crashed. The kernel of a
// running machine accepts or refuses a TCP connection, so the leader asks a few other hosts to probe it:
//
//	Grant.probes ──► vmm.ProbeMachines ──► Observed.Reachable ──► Heartbeat.reachable ──► the fence waits up to record.FenceGracePeriod
//
// An answer can only postpone a fence, so it needs no proof.

const (
	// witnessesPerRenewal is how many hosts are asked to probe in one renewal interval.
	witnessesPerRenewal = 3
	// maxMachineProbes limits the machines in one Grant.
	maxMachineProbes = 16
)

// machineProbing is the leader's state of the search for machines that still answer.
type machineProbing struct {
	silentHosts   []*logv1.Node // as of the last tick
	witnesses     int           // the hosts that were asked since witnessesFrom
	witnessesFrom int64
}

// probeIfSilent adds a host to silentHosts while an answer of its machine would postpone its fence.
func (l *leader) probeIfSilent(view *hostView, node *logv1.Node) {
	hasGuests := holdsLeases(node) && !node.Host.Shutdown.GetComplete()
	if !hasGuests || len(l.silentHosts) >= maxMachineProbes {
		return
	}

	isSilent := l.now.Boot-view.lastHeartbeatAt >= l.maxSilence(view)
	isInGracePeriod := l.now.Boot-view.grantedAt < record.FenceGracePeriod && l.state.MinFenceWindow(shortWindow) < record.FenceGracePeriod
	if isSilent && isInGracePeriod {
		l.silentHosts = append(l.silentHosts, node)
	}
}

// machineProbesFor returns Grant.Probes for a host.
func (l *leader) machineProbesFor(witness *logv1.Node) []*logv1.MachineProbe {
	interval := int64(l.state.Settings().GetRenewMs()) * milli
	if l.now.Boot-l.witnessesFrom >= interval {
		l.witnessesFrom = l.now.Boot
		l.witnesses = 0
	}
	if l.witnesses >= witnessesPerRenewal {
		return nil
	}

	var probes []*logv1.MachineProbe
	for _, node := range l.silentHosts {
		// A witness on the same machine would only reach its own kernel.
		portSpace := node.Host.Facts.GetPortSpace()
		isSameMachine := portSpace != "" && portSpace == witness.Host.Facts.GetPortSpace()
		if !isSameMachine && node.Id != witness.Id {
			probes = append(probes, &logv1.MachineProbe{NodeId: node.Id, Address: node.Address})
		}
	}
	if len(probes) > 0 {
		l.witnesses++
	}
	return probes
}

// noteReachable notes that the machines in a heartbeat have answered.
func (l *leader) noteReachable(heartbeat *logv1.Heartbeat) {
	for _, id := range heartbeat.Reachable[:min(len(heartbeat.Reachable), maxMachineProbes)] {
		if view := l.hosts[id]; view != nil {
			view.reachableAt = l.now.Boot
		}
	}
}
