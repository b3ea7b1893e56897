package core

import (
	"cmp"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file is the leader's side of the lease protocol. The leader grants a lease only if all of
// these hold:
//   - A round that started after the Sync arrived has confirmed the leadership.
//   - The state is applied up to the index of that round.
//   - The host's current epoch belongs to the boot that sent the Sync.
//   - The epoch is not fenced, and no fence has been proposed for it.

// handleSync processes a host's reports, and queues the Sync for the next round if it needs an
// answer.
func (s *server) handleSync(m *logv1.Sync) {
	if s.leading == nil {
		s.answerSync(m, &logv1.Grant{Refusal: "this server is not the leader"})
		return
	}
	l := s.leading
	if n := s.state.Node(m.NodeId); n.GetHost() != nil {
		v := l.viewOfHost(n.Id)
		v.anySyncAt = l.now.Boot
		l.followHost(v, n, m)
		if n.Host.BootId == m.BootId {
			v.ownerSyncAt, v.routedRevision = l.now.Boot, m.RoutedRevision
		}
		if n.Host.BootId == m.BootId || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			v.lastSyncAt = l.now.Boot
		} else {
			l.detectClone(v, n, m.BootId)
			l.suspectIfRebooted(v, n)
		}
		isDuplicate := m.Nonce == v.newestNonce // does not show that the machine is on
		if v.noteNonce(m.Nonce) && !(isDuplicate && n.Host.Off) {
			l.recordSync(v, n, m)
		}
	}
	if m.News {
		return
	}
	s.rounds.waiting.grants = append(s.rounds.waiting.grants, m)
}

// noteNonce reports whether no later Sync has overtaken one, whose reports would then be outdated.
// A daemon counts its nonces up from a random number.
func (v *hostView) noteNonce(nonce uint64) bool {
	const maxOvertaken = 1 << 16
	if behind := v.newestNonce - nonce; behind > 0 && behind < maxOvertaken {
		return false
	}
	v.newestNonce = nonce
	return true
}

// detectClone handles a Sync from a boot that does not own the host's epoch, which is normal for a
// while after a reboot. If the two boots alternate, they are two machines, and the newcomer is
// recorded as a clone.
func (l *leader) detectClone(v *hostView, n *logv1.Node, boot string) {
	first, known := v.otherBoots[boot]
	switch {
	case !known:
		if v.otherBoots == nil || len(v.otherBoots) >= record.CurrentLimits().OtherBoots {
			v.otherBoots = map[string]int64{}
		}
		v.otherBoots[boot] = l.now.Boot
	case v.lastSyncAt > first && l.now.Boot-v.cloneProposedAt >= hostProposalRetry && !member.HasEvent(n, member.EventCloned, boot):
		v.cloneProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Clone{Clone: &logv1.CloneOp{
			NodeId: n.Id, BootId: boot, Epoch: n.Host.Epoch,
		}}})
	}
}

// suspectIfRebooted marks a host as suspect if the boot that owns its epoch stopped syncing while
// another boot asks for leases. The host has probably rebooted. A VM placed there now would wait for
// the next epoch, and count as possibly started by the previous boot.
func (l *leader) suspectIfRebooted(v *hostView, n *logv1.Node) {
	renew := int64(l.state.Settings().GetRenewMs()) * milli
	isSilent := v.grantEpoch == n.Host.Epoch && l.now.Boot-v.lastSyncAt > renew+renew/2 // only checkHost counts the Syncs before a new epoch
	if (!n.Host.Suspect || n.Host.Lapsed) && isSilent && l.now.Boot-v.livenessProposedAt >= hostProposalRetry {
		l.proposeSuspect(v, n, true)
	}
}

// recordSync proposes the entries that a Sync calls for: a new epoch, the end of a
// suspicion, or a report.
func (l *leader) recordSync(v *hostView, n *logv1.Node, m *logv1.Sync) {
	h := n.Host
	if n.Lost { // the answer makes the host stop its VMs; until then, record that its machine is on
		if h.Suspect && h.BootId == m.BootId && l.now.Boot-v.livenessProposedAt >= hostProposalRetry {
			l.proposeSuspect(v, n, false)
		}
		return
	}
	if h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE || m.Epoch == 0 && !l.state.NeedsFence(n, m.BootId, m.Facts.GetMachineIds()) {
		// A boot that is already recorded as refused must not use up the rate limit, or it would starve a
		// valid boot.
		known := member.HasEvent(n, member.EventRefused, m.BootId) && l.state.MayNotBoot(n, m.BootId, m.Facts.GetMachineIds()) != ""
		if l.now.Boot-v.bootProposedAt >= hostProposalRetry && (m.Facts != nil || h.BootId == m.BootId) && !known {
			v.bootProposedAt = l.now.Boot
			l.propose(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
				NodeId: n.Id, BootId: m.BootId, Epoch: h.Epoch, Facts: m.Facts,
			}}})
		}
		return
	}
	if h.BootId != m.BootId || h.Epoch != m.Epoch {
		return
	}
	switch {
	case l.now.Boot-v.livenessProposedAt < hostProposalRetry:
	case m.Lapsed && !h.Lapsed:
		v.livenessProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: n.Id, Epoch: h.Epoch, Suspect: true, Lapsed: true}}})
	case !m.Lapsed && h.Suspect:
		l.proposeSuspect(v, n, false)
	}
	l.proposeReport(v, h, m)
}

// proposeReport proposes the parts of a Sync that the state lacks. An observation is proposed again
// only if it was not applied in time.
func (l *leader) proposeReport(v *hostView, h *logv1.HostState, m *logv1.Sync) {
	if v.reportEpoch != m.Epoch || l.now.Boot-v.reportProposedAt >= hostProposalRetry {
		v.reportEpoch, v.proposedSequence = m.Epoch, h.Sequence
	}
	fresh := slices.Clone(m.Observations)
	fresh = slices.DeleteFunc(fresh, func(o *logv1.Observation) bool { return o.Sequence <= max(v.proposedSequence, h.Sequence) })
	facts := m.Facts
	if facts != nil && logv1.Equal(facts, h.Facts) {
		facts = nil
	}
	ready := l.state.Unrecorded(m.NodeId, m.Prepared)
	volumes := l.state.UnrecordedVolumesAt(m.NodeId, m.Volumes, l.loggedTime())
	kept, missing := m.SnapshotsKept, m.SnapshotsMissing
	if !l.state.AwaitsKept(m.NodeId, kept, missing) {
		kept, missing = 0, nil
	}
	network := l.unrecordedNetwork(m)
	sameShutdown := member.NextShutdown(h.Shutdown, m.Shutdown, 0) == h.Shutdown
	if sameShutdown && len(fresh) == 0 && facts == nil && len(ready) == 0 && kept == 0 && volumes == nil && network == nil {
		return
	}
	v.reportProposedAt = l.now.Boot
	if !l.propose(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
		NodeId: m.NodeId, BootId: m.BootId, Epoch: m.Epoch, Observations: fresh, Facts: facts, Prepared: ready,
		Volumes: volumes, SnapshotsKept: kept, SnapshotsMissing: missing, Shutdown: m.Shutdown, Network: network,
	}}}) {
		return // leave proposedSequence: a later report without these observations would make them stale
	}
	for _, o := range fresh {
		v.proposedSequence = max(v.proposedSequence, o.Sequence)
	}
}

// grantOrRefuse answers a Sync whose round is confirmed. By then the state contains every node that
// was admitted before the Sync was sent, so a missing node has been removed.
func (l *leader) grantOrRefuse(m *logv1.Sync) {
	n := l.state.Node(m.NodeId)
	h := n.GetHost()
	if h == nil || n.Lost {
		l.answerSync(m, &logv1.Grant{Removed: true, Refusal: "this host was removed from the cluster"})
		return
	}
	v := l.viewOfHost(m.NodeId)
	switch {
	case h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		why := "the host has not joined yet"
		if m.Facts != nil {
			why = cmp.Or(text.Sentence(l.state.MayNotBoot(n, m.BootId, m.Facts.GetMachineIds())), why)
		}
		l.answerSync(m, &logv1.Grant{Refusal: why})
	case h.BootId != m.BootId:
		l.answerSync(m, &logv1.Grant{Refusal: "an earlier boot of this host has the leases; this one gets them when they have certainly expired. " +
			"If both machines are running, one is a clone"})
	case m.Lapsed && m.Epoch == h.Epoch:
		l.answerSync(m, &logv1.Grant{Refusal: "the lease has expired; this host gets a new one when all its old leases have certainly expired"})
	case v.fencingEpoch == h.Epoch:
		l.answerSync(m, &logv1.Grant{Refusal: "the host is being fenced"})
	default:
		v.grantedAt, v.renewMs = l.now.Boot, l.state.Settings().GetRenewMs()
		from := m.Revision
		if m.Epoch != h.Epoch {
			from = 0
		}
		g := &logv1.Grant{Granted: true, Epoch: h.Epoch, Sequence: h.Sequence, From: from, Term: l.term, LoggedTime: l.loggedTime()}
		g.VolumeSequence = h.VolumeSequence
		g.To, g.Assignments = l.state.Assignments(m.NodeId, from)
		if g.PrepareRevision = h.PrepareRevision; g.PrepareRevision != m.PrepareRevision {
			g.Preparations = l.state.Preparations(m.NodeId)
		}
		l.addVolumeOrders(v, g, m.VolumeRevision)
		if g.SnapshotRevision = max(h.SnapshotRevision, 1); g.SnapshotRevision != m.SnapshotRevision || m.Epoch != h.Epoch {
			g.Snapshots, g.Known = l.state.KeptSnapshots(m.NodeId), l.state.Meta().Known
		}
		v.assignmentRevision = g.To
		g.Shutdown = h.Shutdown
		g.Network, g.Withdrawn = l.nextNetworkPage(v, m.NetworkCursor), l.confirmWithdrawals(m, h)
		l.answerSync(m, g)
	}
}

// addVolumeOrders adds the host's volume orders to g if they are newer than the revision that the
// host has.
func (l *leader) addVolumeOrders(v *hostView, g *logv1.Grant, has uint64) {
	if l.state.VolumeRevision(v.id) > has {
		g.VolumeRevision, g.Volumes = l.state.VolumeOrders(v.id)
	}
	v.volumeRevision = max(has, g.VolumeRevision)
}

// answerSync completes g, and sends it to the host that sent m.
func (s *server) answerSync(m *logv1.Sync, g *logv1.Grant) {
	g.NodeId, g.BootId, g.Nonce = m.NodeId, m.BootId, m.Nonce
	g.Settings = s.state.Settings()
	g.LeaderId, g.Promoted = s.leaderID(), member.AwaitsStart(s.state.Node(m.NodeId))
	g.Servers, g.ServersRevision = s.serverList(), s.state.Revision()
	address := cmp.Or(s.addressOf(m.NodeId), m.Address)
	if n := s.state.Node(m.NodeId); s.leading == nil && !runsAsServer(n) { // a host at a new address must find the leader
		address = cmp.Or(m.Address, address)
	}
	s.sendGrant(m.NodeId, address, g)
}

func (s *server) sendGrant(to uint64, address string, g *logv1.Grant) {
	s.sendMessage(Message{To: to, Address: address, Envelope: &logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: g}}})
}

// serverList returns the voters and learners with their addresses. The list is cached and must not
// be modified.
func (s *server) serverList() []*logv1.Node {
	if s.cachedServers != nil && s.serversVersion == s.state.ServersVersion() {
		return s.cachedServers
	}
	list := []*logv1.Node{}
	s.state.Servers(func(n *logv1.Node) bool {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER || n.Server == logv1.ServerState_SERVER_STATE_LEARNER {
			list = append(list, Contact(n))
		}
		return true
	})
	s.cachedServers, s.serversVersion = list, s.state.ServersVersion()
	return list
}

// pushAssignments sends hosts the changes of this step without waiting for their next Sync. A push
// does not extend leases.
func (l *leader) pushAssignments() {
	if len(l.changedHosts) == 0 {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(l.changedHosts)) {
		n := l.state.Node(id)
		h, v := n.GetHost(), l.hosts[id]
		if h == nil || n.Lost || v == nil || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE || v.assignmentRevision == 0 ||
			h.Revision <= v.assignmentRevision && l.state.VolumeRevision(id) <= v.volumeRevision {
			continue
		}
		g := &logv1.Grant{
			NodeId: id, BootId: h.BootId, Epoch: h.Epoch, Sequence: h.Sequence,
			From: v.assignmentRevision, LeaderId: l.id.ID, SnapshotRevision: h.SnapshotRevision,
		}
		g.To, g.Assignments = l.state.Assignments(id, g.From)
		g.VolumeRevision = l.state.VolumeRevision(id)
		v.volumeRevision = max(v.volumeRevision, g.VolumeRevision)
		v.assignmentRevision = g.To
		l.sendGrant(id, l.addressOf(id), g)
	}
	clear(l.changedHosts)
}
