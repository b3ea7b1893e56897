package core

import (
	"cmp"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// This file is the leader's side of the lease protocol. The leader grants a lease only if all of
// these hold:
//   - A round that started after the Sync arrived has confirmed the leadership.
//   - The state is applied up to the index of that round.
//   - The host's current epoch belongs to the boot that sent the Sync.
//   - The epoch is not fenced, and no fence has been proposed for it.

// handleSync processes a host's reports, and queues the Sync for the next round if it needs an
// answer.
func (s *server) handleSync(sync *logv1.Sync) {
	l := s.leading
	if l == nil {
		s.answerSync(sync, &logv1.Grant{Refusal: "this server is not the leader"})
		return
	}

	if node := s.state.Node(sync.NodeId); node.GetHost() != nil {
		l.observeSync(node, sync)
	}
	if sync.News {
		return
	}

	// The answer waits for a round. Otherwise a deposed leader could extend leases that its successor fences.
	s.rounds.waiting.grants = append(s.rounds.waiting.grants, sync)
}

// observeSync notes which boot of a host is running, and proposes what the Sync changes in the state.
func (l *leader) observeSync(node *logv1.Node, sync *logv1.Sync) {
	view := l.viewOfHost(node.Id)
	view.anySyncAt = l.now.Boot
	l.followHost(view, node, sync)

	isOwner := node.Host.BootId == sync.BootId
	if isOwner {
		view.ownerSyncAt = l.now.Boot
		view.routedRevision = sync.RoutedRevision
	}

	// Another boot must not hide that the owner of an active epoch has stopped responding.
	if isOwner || !hasActiveEpoch(node) {
		view.lastSyncAt = l.now.Boot
	} else {
		l.detectClone(view, node, sync.BootId)
		l.suspectIfRebooted(view, node)
	}

	isDuplicate := sync.Nonce == view.newestNonce
	if !view.noteNonce(sync.Nonce) {
		return
	}
	// The network may repeat an old Sync, which does not show that the machine is on again.
	if isDuplicate && node.Host.Off {
		return
	}
	l.recordSync(view, node, sync)
}

// hasActiveEpoch reports whether a node is a host whose epoch has begun and is not fenced. node may be nil.
func hasActiveEpoch(node *logv1.Node) bool {
	return node.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
}

// holdsLeases reports whether a node has an active epoch, and was not removed as lost. node may be nil.
func holdsLeases(node *logv1.Node) bool { return hasActiveEpoch(node) && !node.Lost }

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
func (l *leader) detectClone(view *hostView, node *logv1.Node, boot string) {
	firstSyncAt, isKnown := view.otherBoots[boot]
	if !isKnown {
		if view.otherBoots == nil || len(view.otherBoots) >= record.CurrentLimits().OtherBoots {
			view.otherBoots = map[string]int64{}
		}
		view.otherBoots[boot] = l.now.Boot
		return
	}

	ownerSyncedSince := view.lastSyncAt > firstSyncAt
	if ownerSyncedSince && l.mayProposeAgain(view.cloneProposedAt) && !member.HasEvent(node, vocab.EventHostCloned, boot) {
		view.cloneProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Clone{Clone: &logv1.CloneOp{
			NodeId: node.Id, BootId: boot, Epoch: node.Host.Epoch,
		}}})
	}
}

// suspectIfRebooted marks a host as suspect if the boot that owns its epoch stopped syncing while
// another boot asks for leases. The host has probably rebooted. A VM placed there now would wait for
// the next epoch, and count as possibly started by the previous boot.
func (l *leader) suspectIfRebooted(view *hostView, node *logv1.Node) {
	// lastSyncAt lacks the Syncs from before a new epoch until checkHost has seen that epoch.
	if view.grantEpoch != node.Host.Epoch {
		return
	}

	renew := int64(l.state.Settings().GetRenewMs()) * milli
	missedRenewal := l.now.Boot-view.lastSyncAt > renew+renew/2
	if missedRenewal && countsAsResponding(node.Host) && l.mayProposeAgain(view.livenessProposedAt) {
		l.proposeSuspect(view, node, true)
	}
}

// recordSync proposes the entries that a Sync calls for: a new epoch, the end of a
// suspicion, or a report.
func (l *leader) recordSync(view *hostView, node *logv1.Node, sync *logv1.Sync) {
	host := node.Host
	isOwner := host.BootId == sync.BootId

	// The answer makes a lost host stop its VMs. Until then, record only that its machine is on.
	if node.Lost {
		if host.Suspect && isOwner && l.mayProposeAgain(view.livenessProposedAt) {
			l.proposeSuspect(view, node, false)
		}
		return
	}

	if l.mayBeginEpoch(node, sync) {
		l.proposeBoot(view, node, sync)
		return
	}

	// Reports of another boot or epoch are not about the instances that hold the leases.
	if !isOwner || host.Epoch != sync.Epoch {
		return
	}
	l.recordLiveness(view, node, sync)
	l.proposeReport(view, host, sync)
}

// mayBeginEpoch reports whether the sender of a Sync can get an epoch without waiting for a fence.
// An active epoch usually rules that out, because VMs may still run on its leases.
func (l *leader) mayBeginEpoch(node *logv1.Node, sync *logv1.Sync) bool {
	if !hasActiveEpoch(node) {
		return true
	}
	return sync.Epoch == 0 && !l.state.NeedsFence(node, sync.BootId, sync.Facts.GetMachineIds())
}

// proposeBoot proposes an epoch for the boot that sent a Sync.
func (l *leader) proposeBoot(view *hostView, node *logv1.Node, sync *logv1.Sync) {
	// A boot that is already recorded as refused must not use up the rate limit, or it would starve a
	// valid boot.
	wasRefused := member.HasEvent(node, vocab.EventHostRefused, sync.BootId)
	if wasRefused && l.state.MayNotBoot(node, sync.BootId, sync.Facts.GetMachineIds()) != "" {
		return
	}
	// Only the facts show whether a new boot is on the same machine.
	if sync.Facts == nil && node.Host.BootId != sync.BootId {
		return
	}
	if !l.mayProposeAgain(view.bootProposedAt) {
		return
	}

	view.bootProposedAt = l.now.Boot
	l.propose(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
		NodeId: node.Id, BootId: sync.BootId, Epoch: node.Host.Epoch, Facts: sync.Facts,
	}}})
}

// recordLiveness proposes that the lease of a responding host has expired, or that the host is no longer suspect.
func (l *leader) recordLiveness(view *hostView, node *logv1.Node, sync *logv1.Sync) {
	if !l.mayProposeAgain(view.livenessProposedAt) {
		return
	}

	host := node.Host
	switch {
	case sync.Lapsed && !host.Lapsed:
		// The host starts nothing more in this epoch, so a VM placed there would wait for the fence.
		view.livenessProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{
			NodeId: node.Id, Epoch: host.Epoch, Suspect: true, Lapsed: true,
		}}})
	case !sync.Lapsed && host.Suspect:
		l.proposeSuspect(view, node, false)
	}
}

// proposeReport proposes the parts of a Sync that the state lacks. An observation is proposed again
// only if it was not applied in time.
func (l *leader) proposeReport(view *hostView, host *logv1.HostState, sync *logv1.Sync) {
	if view.reportEpoch != sync.Epoch || l.mayProposeAgain(view.reportProposedAt) {
		view.reportEpoch = sync.Epoch
		view.proposedSequence = host.Sequence
	}
	fresh := slices.Clone(sync.Observations)
	fresh = slices.DeleteFunc(fresh, func(o *logv1.Observation) bool { return o.Sequence <= max(view.proposedSequence, host.Sequence) })

	facts := sync.Facts
	if facts != nil && logv1.Equal(facts, host.Facts) {
		facts = nil
	}
	ready := l.state.Unrecorded(sync.NodeId, sync.Prepared)
	volumes := l.state.UnrecordedVolumesAt(sync.NodeId, sync.Volumes, l.loggedTime())
	kept := sync.SnapshotsKept
	missing := sync.SnapshotsMissing
	if !l.state.AwaitsKept(sync.NodeId, kept, missing) {
		kept = 0
		missing = nil
	}
	network := l.unrecordedNetwork(sync)

	hasVMNews := len(fresh) > 0 || len(ready) > 0
	hasStorageNews := kept != 0 || volumes != nil
	hasHostNews := member.NextShutdown(host.Shutdown, sync.Shutdown, 0) != host.Shutdown || facts != nil || network != nil
	if !hasVMNews && !hasStorageNews && !hasHostNews {
		return
	}

	view.reportProposedAt = l.now.Boot
	isAccepted := l.propose(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
		NodeId: sync.NodeId, BootId: sync.BootId, Epoch: sync.Epoch, Observations: fresh, Facts: facts, Prepared: ready,
		Volumes: volumes, SnapshotsKept: kept, SnapshotsMissing: missing, Shutdown: sync.Shutdown, Network: network,
	}}})
	if !isAccepted {
		return // leave proposedSequence: a later report without these observations would make them stale
	}
	for _, o := range fresh {
		view.proposedSequence = max(view.proposedSequence, o.Sequence)
	}
}

// grantOrRefuse answers a Sync whose round is confirmed. By then the state contains every node that
// was admitted before the Sync was sent, so a missing node has been removed.
func (l *leader) grantOrRefuse(sync *logv1.Sync) {
	node := l.state.Node(sync.NodeId)
	host := node.GetHost()
	if host == nil || node.Lost {
		l.answerSync(sync, &logv1.Grant{Removed: true, Refusal: "this host was removed from the cluster"})
		return
	}

	view := l.viewOfHost(sync.NodeId)
	switch {
	case !hasActiveEpoch(node):
		why := "the host has not joined yet"
		if sync.Facts != nil {
			why = cmp.Or(text.Sentence(l.state.MayNotBoot(node, sync.BootId, sync.Facts.GetMachineIds())), why)
		}
		l.answerSync(sync, &logv1.Grant{Refusal: why})
	case host.BootId != sync.BootId:
		// Two machines with the same leases would both run the host's VMs.
		l.answerSync(sync, &logv1.Grant{Refusal: "an earlier boot of this host has the leases; this one gets them when they have certainly expired. " +
			"If both machines are running, one is a clone"})
	case sync.Lapsed && sync.Epoch == host.Epoch:
		// The host can't use this epoch any more, and each grant would postpone the fence that ends it.
		l.answerSync(sync, &logv1.Grant{Refusal: "the lease has expired; this host gets a new one when all its old leases have certainly expired"})
	case view.fencingEpoch == host.Epoch:
		// The proposed fence may still be committed, and a lease granted now would outlast it.
		l.answerSync(sync, &logv1.Grant{Refusal: "the host is being fenced"})
	default:
		l.grantLeases(view, host, sync)
	}
}

// grantLeases restarts the host's fencing window, and answers a Sync with all orders that the host lacks.
func (l *leader) grantLeases(view *hostView, host *logv1.HostState, sync *logv1.Sync) {
	view.grantedAt = l.now.Boot
	view.renewMs = l.state.Settings().GetRenewMs()

	// A host that enters an epoch discards its revisions of assignments and snapshots, so it needs the full lists.
	entersEpoch := sync.Epoch != host.Epoch
	from := sync.Revision
	if entersEpoch {
		from = 0
	}
	grant := &logv1.Grant{
		Granted:          true,
		Epoch:            host.Epoch,
		Term:             l.term,
		LoggedTime:       l.loggedTime(),
		From:             from,
		Sequence:         host.Sequence,
		VolumeSequence:   host.VolumeSequence,
		PrepareRevision:  host.PrepareRevision,
		SnapshotRevision: max(host.SnapshotRevision, 1),
		Shutdown:         host.Shutdown,
	}
	grant.To, grant.Assignments = l.state.Assignments(sync.NodeId, from)
	view.assignmentRevision = grant.To

	if grant.PrepareRevision != sync.PrepareRevision {
		grant.Preparations = l.state.Preparations(sync.NodeId)
	}
	l.addVolumeOrders(view, grant, sync.VolumeRevision)
	if grant.SnapshotRevision != sync.SnapshotRevision || entersEpoch {
		grant.Snapshots = l.state.KeptSnapshots(sync.NodeId)
		grant.Known = l.state.Meta().Known
	}
	grant.Network = l.nextNetworkPage(view, sync.NetworkCursor)
	grant.Withdrawn = l.confirmWithdrawals(sync, host)

	l.answerSync(sync, grant)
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
	g.NodeId = m.NodeId
	g.BootId = m.BootId
	g.Nonce = m.Nonce
	g.Settings = s.state.Settings()
	g.LeaderId = s.leaderID()
	g.Promoted = member.AwaitsStart(s.state.Node(m.NodeId))
	g.Servers = s.serverList()
	g.ServersRevision = s.state.Revision()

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
	s.cachedServers = list
	s.serversVersion = s.state.ServersVersion()
	return list
}

// pushAssignments sends hosts the changes of this step without waiting for their next Sync. A push
// does not extend leases.
func (l *leader) pushAssignments() {
	if len(l.changedHosts) == 0 {
		return
	}

	for _, id := range slices.Sorted(maps.Keys(l.changedHosts)) {
		node := l.state.Node(id)
		if !holdsLeases(node) {
			continue
		}

		// A push is a delta, so this leader must have sent the revision that it builds on.
		view := l.hosts[id]
		if view == nil || view.assignmentRevision == 0 {
			continue
		}

		host := node.Host
		hasNews := host.Revision > view.assignmentRevision || l.state.VolumeRevision(id) > view.volumeRevision
		if !hasNews {
			continue
		}

		grant := &logv1.Grant{
			NodeId: id, BootId: host.BootId, Epoch: host.Epoch, Sequence: host.Sequence,
			From: view.assignmentRevision, LeaderId: l.id.ID, SnapshotRevision: host.SnapshotRevision,
		}
		grant.To, grant.Assignments = l.state.Assignments(id, grant.From)
		grant.VolumeRevision = l.state.VolumeRevision(id)
		view.volumeRevision = max(view.volumeRevision, grant.VolumeRevision)
		view.assignmentRevision = grant.To
		l.sendGrant(id, l.addressOf(id), grant)
	}
	clear(l.changedHosts)
}
