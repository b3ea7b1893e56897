package core

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file answers the heartbeats of hosts with Grants, and records their reports. leases.go describes the protocol.

// handleHeartbeat processes a host's reports, and queues the heartbeat for the next round if it needs an
// answer.
func (s *server) handleHeartbeat(heartbeat *logv1.Heartbeat) {
	l := s.leading
	if l == nil {
		s.answerHeartbeat(heartbeat, &logv1.Grant{Refusal: "this server is not the leader"})
		return
	}

	if node := s.state.Node(heartbeat.NodeId); node.GetHost() != nil {
		l.observeHeartbeat(node, heartbeat)
	}

	if heartbeat.StatusOnly {
		return
	}

	// The answer waits for a round. Otherwise a deposed leader could extend leases that its successor fences.
	s.rounds.waiting.grants = append(s.rounds.waiting.grants, heartbeat)
}

// observeHeartbeat notes which boot of a host is running, and proposes what the heartbeat changes in the state.
func (l *leader) observeHeartbeat(node *logv1.Node, heartbeat *logv1.Heartbeat) {
	view := l.viewOfHost(node.Id)
	l.noteContactWithBoot(view, node, heartbeat.BootId)

	// An overtaken heartbeat still gets its Grant, because the later one may have been only a status report.
	if view.order.isOvertaken(heartbeat) {
		mark.Reach("leases: a heartbeat arrives after a later one")
		return
	}
	isDuplicate := view.order.isNewest(heartbeat)
	view.order.setNewest(heartbeat)

	l.followHost(view, node, heartbeat)
	l.noteReachable(heartbeat)
	l.noteReport(view, heartbeat)
	if node.Host.BootId == heartbeat.BootId {
		l.noteLapse(view, node.Host, heartbeat)
		l.noteLeaseLengths(view, node.Host, heartbeat)
		view.routedRevision = heartbeat.RoutedRevision
	}

	// The network may repeat an old heartbeat, which does not show that the machine is on again.
	if isDuplicate && node.Host.Off {
		mark.Reach("leases: a heartbeat is repeated after its host was declared off")
		return
	}
	l.try("heartbeat", func() { l.recordHeartbeat(view, node, heartbeat) })
}

// noteContactWithBoot notes that a heartbeat of a boot has arrived. Its content may be outdated, so this function does not get it.
func (l *leader) noteContactWithBoot(view *hostView, node *logv1.Node, boot string) {
	view.anyHeartbeatAt = l.now.Boot

	isOwner := node.Host.BootId == boot
	if isOwner {
		// A silent host has asked for no Grant, so its lapse counts from its return.
		if l.now.Boot-view.ownerHeartbeatAt >= l.maxSilence(view) {
			view.lapsedAt = 0
		}
		view.ownerHeartbeatAt = l.now.Boot

		// The operator has confirmed the wrong machine as off, and that fence would release VMs that still run.
		l.queue.withdraw(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{NodeId: node.Id, Off: true}}})
	}

	// Another boot must not hide that the owner of an active epoch has stopped responding.
	if isOwner || !hasActiveEpoch(node) {
		view.lastHeartbeatAt = l.now.Boot
		l.queue.withdraw(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: node.Id, Suspect: true}}})
	} else {
		l.detectClone(view, node, boot)
		l.suspectIfRebooted(view, node)
	}
}

// noteLapse updates view.lapsedAt with a heartbeat of the epoch's owner.
func (l *leader) noteLapse(view *hostView, host *logv1.HostState, heartbeat *logv1.Heartbeat) {
	lacksLease := heartbeat.Lapsed || heartbeat.Epoch != host.Epoch
	switch {
	case !lacksLease:
		view.lapsedAt = 0
	case view.lapsedAt == 0:
		view.lapsedAt = l.now.Boot
	}
}

// hasActiveEpoch reports whether a node is a host whose epoch has begun and is not fenced. node may be nil.
func hasActiveEpoch(node *logv1.Node) bool {
	return node.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
}

// holdsLeases reports whether a node has an active epoch, and was not removed as lost. node may be nil.
func holdsLeases(node *logv1.Node) bool { return hasActiveEpoch(node) && !node.Lost }

// detectClone handles a heartbeat from a boot that does not own the host's epoch, which is normal for a
// while after a reboot. If the two boots alternate, they are two machines, and the newcomer is
// recorded as a clone.
func (l *leader) detectClone(view *hostView, node *logv1.Node, boot string) {
	firstHeartbeatAt, isKnown := view.otherBoots[boot]
	if !isKnown {
		if view.otherBoots == nil || len(view.otherBoots) >= record.CurrentLimits().OtherBoots {
			view.otherBoots = map[string]int64{}
		}
		view.otherBoots[boot] = l.now.Boot
		return
	}

	ownerSeenSince := view.lastHeartbeatAt > firstHeartbeatAt
	if !ownerSeenSince {
		return
	}
	if !l.mayProposeAgain(view.cloneProposedAt) || member.HasEvent(node, vocab.EventHostCloned, boot) {
		return
	}

	mark.Reach("leases: two boots of a host send heartbeats in turn")
	view.cloneProposedAt = l.now.Boot
	op := &logv1.RecordDuplicateNodeOp{NodeId: node.Id, BootId: boot, Epoch: node.Host.Epoch}
	l.propose(&logv1.Command{Op: &logv1.Command_RecordDuplicateNode{RecordDuplicateNode: op}})
}

// suspectIfRebooted marks a host as suspect if the boot that owns its epoch stopped sending heartbeats while
// another boot asks for leases. The host has probably rebooted. A VM placed there now would wait for
// the next epoch, and count as possibly started by the previous boot.
func (l *leader) suspectIfRebooted(view *hostView, node *logv1.Node) {
	// lastHeartbeatAt lacks the heartbeats from before a new epoch until checkHost has seen that epoch.
	if view.grantEpoch != node.Host.Epoch {
		return
	}

	if !l.hasMissedRenewal(view.lastHeartbeatAt) {
		return
	}
	if countsAsResponding(node.Host) && l.mayProposeAgain(view.livenessProposedAt) {
		l.proposeSuspect(view, node)
	}
}

// hasMissedRenewal reports whether one and a half renewal intervals have passed since the last contact with a host.
func (l *leader) hasMissedRenewal(contactAt int64) bool {
	interval := int64(l.state.Settings().GetRenewMs()) * milli
	return l.now.Boot-contactAt > interval+interval/2
}

// recordHeartbeat proposes the entries that a heartbeat calls for: a new epoch, the end of a
// suspicion, or a report.
func (l *leader) recordHeartbeat(view *hostView, node *logv1.Node, heartbeat *logv1.Heartbeat) {
	host := node.Host
	isOwner := host.BootId == heartbeat.BootId

	// The answer makes a lost host stop its VMs. Until then, record only that its machine is on.
	if node.Lost {
		hasReturned := host.Suspect && isOwner
		if hasReturned && l.mayProposeAgain(view.livenessProposedAt) {
			l.proposeResponding(view, node)
		}
		return
	}

	if l.mayBeginEpoch(node, heartbeat) {
		l.proposeBoot(view, node, heartbeat)
		return
	}

	// Reports of another boot or epoch are not about the instances that hold the leases.
	if !isOwner {
		return
	}
	l.recordLiveness(view, node)
	if host.Epoch == heartbeat.Epoch {
		l.queueReport(view, heartbeat)
	}
}

// mayBeginEpoch reports whether the sender of a heartbeat can get an epoch without waiting for a fence.
// An active epoch usually rules that out, because VMs may still run on its leases.
func (l *leader) mayBeginEpoch(node *logv1.Node, heartbeat *logv1.Heartbeat) bool {
	if !hasActiveEpoch(node) {
		return true
	}
	hasNoEpoch := heartbeat.Epoch == 0
	return hasNoEpoch && !l.state.NeedsFence(node, heartbeat.BootId, heartbeat.Facts.GetMachineIds())
}

// proposeBoot proposes an epoch for the boot that sent a heartbeat.
func (l *leader) proposeBoot(view *hostView, node *logv1.Node, heartbeat *logv1.Heartbeat) {
	// A boot that is already recorded as refused must not use up the rate limit, or it would starve a
	// valid boot.
	wasRefused := member.HasEvent(node, vocab.EventHostRefused, heartbeat.BootId)
	if wasRefused && l.state.MayNotBoot(node, heartbeat.BootId, heartbeat.Facts.GetMachineIds()) != "" {
		return
	}

	// Only the facts show whether a new boot is on the same machine.
	if heartbeat.Facts == nil && node.Host.BootId != heartbeat.BootId {
		return
	}

	if !l.mayProposeAgain(view.bootProposedAt) {
		return
	}

	view.bootProposedAt = l.now.Boot
	op := &logv1.HostBootOp{NodeId: node.Id, BootId: heartbeat.BootId, Epoch: node.Host.Epoch, Facts: heartbeat.Facts}
	l.propose(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: op}})
}

// recordLiveness proposes that the Grants don't reach a responding host, or that the host is no longer suspect.
func (l *leader) recordLiveness(view *hostView, node *logv1.Node) {
	if !l.mayProposeAgain(view.livenessProposedAt) {
		return
	}

	// A host that returns has no lease until its first Grant arrives, which is no reason to avoid it.
	host := node.Host
	lacksLease := view.lapsedAt != 0
	missesGrants := lacksLease && (host.Lapsed || l.now.Boot-view.lapsedAt >= l.maxSilence(view))

	switch {
	case missesGrants && !host.Lapsed:
		// The host starts nothing without a lease, so a VM placed there would wait.
		view.livenessProposedAt = l.now.Boot
		op := &logv1.SuspectOp{NodeId: node.Id, Epoch: host.Epoch, Suspect: true, Lapsed: true}
		l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
	case !missesGrants && host.Suspect:
		l.proposeResponding(view, node)
	}
}

// decideReport adds to a proposal the parts of a host's newest heartbeat that the state lacks.
func (l *leader) decideReport(p *proposal, view *hostView) {
	heartbeat := view.unreported
	view.unreported = nil

	// The epoch may have ended while the heartbeat was queued.
	host := l.state.Node(view.id).GetHost()
	if host == nil || host.Epoch != heartbeat.Epoch {
		return
	}

	report := l.newReport(host, heartbeat)
	if changesState(report, host) {
		l.counts.Proposed++
		p.add(p.batch.Decide(l.withTimes(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})))
	}
}

// newReport returns the reports of a heartbeat, without those that the state has.
func (l *leader) newReport(host *logv1.HostState, heartbeat *logv1.Heartbeat) *logv1.HostReportOp {
	isKnown := func(o *logv1.Observation) bool { return o.Sequence <= host.Sequence }
	report := &logv1.HostReportOp{
		NodeId:       heartbeat.NodeId,
		BootId:       heartbeat.BootId,
		Epoch:        heartbeat.Epoch,
		Observations: slices.DeleteFunc(slices.Clone(heartbeat.Observations), isKnown),
		Shutdown:     heartbeat.Shutdown,
	}

	// A bug in one part must not keep the other parts from the state.
	l.try("host_report", func() {
		if l.state.IsNewRootReport(heartbeat.NodeId, heartbeat.Roots) {
			report.Roots = heartbeat.Roots
		}
	})
	l.try("host_report", func() { report.Network = l.unrecordedNetwork(heartbeat) })
	l.try("host_report", func() {
		report.Volumes = l.state.UnrecordedVolumesAt(heartbeat.NodeId, heartbeat.Volumes, l.loggedTime())
	})
	l.try("host_report", func() {
		if l.state.AwaitsKeepListReport(heartbeat.NodeId, heartbeat.SnapshotsKept, heartbeat.SnapshotsMissing) {
			report.SnapshotsKept = heartbeat.SnapshotsKept
			report.SnapshotsMissing = heartbeat.SnapshotsMissing
		}
	})

	if l.isNewCorrection(host, heartbeat.Correction) {
		report.Correction = heartbeat.Correction
	}
	if heartbeat.Facts != nil && !logv1.Equal(heartbeat.Facts, host.Facts) {
		report.Facts = heartbeat.Facts
	}
	return report
}

// isNewCorrection reports whether a correction, which may be nil, is plausible and missing in the state. Hosts are
// not trusted, so each can cause only one such event for each second.
func (l *leader) isNewCorrection(host *logv1.HostState, correction *logv1.Correction) bool {
	const maxUIDBytes = 41 // two numbers of 64 bits, and a hyphen
	if correction == nil || len(correction.Uid) > maxUIDBytes || correction.LoggedTime > l.loggedTime() {
		return false
	}
	return host.CorrectedAt == 0 || correction.LoggedTime > host.CorrectedAt+second
}

// changesState reports whether a result of newReport is worth a log entry.
func changesState(report *logv1.HostReportOp, host *logv1.HostState) bool {
	hasVMChanges := len(report.Observations) > 0 || report.Roots != nil
	hasStorageChanges := report.SnapshotsKept != 0 || report.Volumes != nil
	hasHostChanges := report.Facts != nil || report.Network != nil || report.Correction != nil
	hasShutdownChanges := member.NextShutdown(host.Shutdown, report.Shutdown, 0) != host.Shutdown
	return hasVMChanges || hasStorageChanges || hasHostChanges || hasShutdownChanges
}

const grantHitBug = "a bug in Blixard prevents the leases of this host; 'blixard alert list' names it"

// grantOrRefuse answers a heartbeat whose round is confirmed. By then the state contains every node that
// was admitted before the heartbeat was sent, so a missing node has been removed.
func (l *leader) grantOrRefuse(heartbeat *logv1.Heartbeat) {
	node := l.state.Node(heartbeat.NodeId)
	host := node.GetHost()
	if host == nil || node.Lost {
		mark.ReachIf(node.GetLost(), "leases: a host that was removed as lost asks for a lease")
		l.answerHeartbeat(heartbeat, &logv1.Grant{Removed: true, Refusal: "this host was removed from the cluster"})
		return
	}

	view := l.viewOfHost(heartbeat.NodeId)
	refusal := grantHitBug
	l.try("grant", func() { refusal = l.whyNoLeases(view, node, heartbeat) })
	if refusal != "" {
		l.answerHeartbeat(heartbeat, &logv1.Grant{Refusal: refusal})
		return
	}
	l.grantLeases(view, node, heartbeat)
}

// whyNoLeases returns why the sender of a heartbeat must not get leases, or "" if it may.
func (l *leader) whyNoLeases(view *hostView, node *logv1.Node, heartbeat *logv1.Heartbeat) string {
	// Leases belong to an epoch, so that a fence can end all of them.
	if !hasActiveEpoch(node) {
		return l.whyNoEpoch(node, heartbeat)
	}

	// Two machines with the same leases would both run the host's VMs.
	host := node.Host
	if host.BootId != heartbeat.BootId {
		mark.Reach("leases: another boot asks for the leases of an active epoch")
		return "an earlier boot of this host has the leases; this one gets them when they have certainly expired. " +
			"If both machines are running, one is a clone"
	}

	// No Grant has reached the host for long, and each one would postpone the fence that lets its VMs start elsewhere.
	if view.isFenceAwaited && l.isStarved(view, node) {
		mark.Reach("leases: the leader withholds Grants that don't reach their host")
		return "no Grant has reached this host for a long time; it gets a new lease when its old ones have certainly expired"
	}

	// The proposed fence may still be committed, and a lease granted now would outlast it.
	if view.fencingEpoch == host.Epoch {
		mark.Reach("leases: a host asks for a lease while its fence is proposed")
		return "the host is being fenced"
	}
	return ""
}

// whyNoEpoch returns the refusal for a host without an active epoch. The result is never empty.
func (l *leader) whyNoEpoch(node *logv1.Node, heartbeat *logv1.Heartbeat) string {
	if heartbeat.Facts != nil {
		obstacle := l.state.MayNotBoot(node, heartbeat.BootId, heartbeat.Facts.GetMachineIds())
		if refusal := text.Sentence(obstacle); refusal != "" {
			return refusal
		}
	}
	return "the host has not joined yet"
}

// hashOfCA returns Grant.ca_hash. Records are immutable, so the hash is valid while the state has the same record.
func (l *leader) hashOfCA() []byte {
	if authority := l.state.Authority(); l.caHash == nil || authority != l.hashedCA {
		hash := sha256.Sum256(authority.GetCertificate())
		l.caHash = hash[:]
		l.hashedCA = authority
	}
	return l.caHash
}

// grantLeases restarts the host's fencing window, and answers a heartbeat with all desired state that the host lacks.
//
// Suppose that a bug prevents the assignment of web on n2. Then n2 gets only its leases, so db keeps running there, and all changes
// for n2 wait. That is as safe as a late delta, because only an acknowledgement or a fence releases a VM.
func (l *leader) grantLeases(view *hostView, node *logv1.Node, heartbeat *logv1.Heartbeat) {
	if cause := l.grantViolation(view, node, heartbeat); cause != "" {
		l.queue.addBug(&logv1.Bug{Task: "grant", Cause: cause})
		l.answerHeartbeat(heartbeat, &logv1.Grant{Refusal: grantHitBug})
		return
	}

	grant := l.newRenewal(node.Host, heartbeat)
	if !l.try("grant", func() { l.addDesiredState(view, grant, node, heartbeat) }) {
		// Without the list of this epoch, a host would thaw instances that have been released.
		if heartbeat.Epoch != node.Host.Epoch || heartbeat.Revision == 0 {
			l.answerHeartbeat(heartbeat, &logv1.Grant{Refusal: grantHitBug})
			return
		}

		mark.Reach("decisions: a host gets only its leases because of a bug")
		grant = l.newRenewal(node.Host, heartbeat)

		// With its old table, the host would keep a floating address that has moved to another one.
		l.try("grant", func() { grant.Network = l.nextNetworkPage(view, heartbeat.NetworkCursor) })
	}

	// The window starts before the Grant leaves, but after the host has sent the heartbeat from which it measures its leases.
	view.grantedAt = l.now.Boot
	view.renewMs = l.state.Settings().GetRenewMs()
	view.assignmentRevision = grant.To
	l.answerHeartbeat(heartbeat, grant)
}

// newRenewal returns a Grant that leaves the desired state of a host as it is.
func (l *leader) newRenewal(host *logv1.HostState, heartbeat *logv1.Heartbeat) *logv1.Grant {
	return &logv1.Grant{
		Granted:        true,
		Epoch:          host.Epoch,
		Term:           l.term,
		LoggedTime:     l.loggedTime(),
		CaHash:         l.hashOfCA(),
		From:           heartbeat.Revision,
		To:             heartbeat.Revision,
		Sequence:       host.Sequence,
		VolumeSequence: host.VolumeSequence,
		Shutdown:       host.Shutdown,
		QuorumStops:    l.quorumStops(),
		FactsRecorded:  heartbeat.Facts != nil && logv1.Equal(heartbeat.Facts, host.Facts),
	}
}

// addDesiredState adds to a renewal what its host lacks.
func (l *leader) addDesiredState(view *hostView, grant *logv1.Grant, node *logv1.Node, heartbeat *logv1.Heartbeat) {
	host := node.Host

	// A host that enters an epoch discards its revisions of assignments and snapshots, so it needs the full lists.
	entersEpoch := heartbeat.Epoch != host.Epoch
	if entersEpoch {
		grant.From = 0
	}
	if grant.From != 0 && l.isComparisonDue(view, heartbeat) {
		mark.Reach("vms: a host gets all its assignments for a comparison")
		l.comparedAt = l.now.Boot
		view.comparedAt = l.now.Boot
		grant.From = 0
	}
	grant.To, grant.Assignments = l.state.Assignments(heartbeat.NodeId, grant.From)

	// The other lists are sent only if the host has another revision of them.
	grant.RootRevision = host.RootRevision
	grant.SnapshotRevision = max(host.SnapshotRevision, 1)
	if grant.RootRevision != heartbeat.RootRevision {
		grant.Roots = l.state.DesiredRoots(heartbeat.NodeId)
	}
	l.addDesiredVolumes(view, grant, heartbeat.VolumeRevision)
	if grant.SnapshotRevision != heartbeat.SnapshotRevision || entersEpoch {
		grant.Snapshots = l.state.KeptSnapshots(heartbeat.NodeId)
		grant.Known = l.state.Meta().Known
	}
	grant.Network = l.nextNetworkPage(view, heartbeat.NetworkCursor)
	grant.Withdrawn = l.confirmWithdrawals(heartbeat, host)
	grant.Dependencies = l.dependencyStatusesFor(heartbeat)
	grant.Probes = l.machineProbesFor(node)

	if variant := l.cfg.Variant; variant != nil && variant.BeforeGrant != nil {
		variant.BeforeGrant()
	}
}

// A host builds its assignments from deltas, so a change without a new revision never reaches it. The cause may be a bug, or
// a new leader whose build derives other assignments from the same records. So each host gets the whole list again.
const (
	comparisonInterval = 300 * second
	// firstComparison is the time after an election. Until then, the Grants are urgent, and must be small.
	firstComparison = 3 * second
	// comparisonPause is the least time between the lists for two hosts.
	comparisonPause = 100 * milli
	// comparisonRetry is that between two lists for one host. A long list may not arrive in time, and the renewals in between must.
	comparisonRetry = 30 * second
)

// isComparisonDue reports whether the answer to a heartbeat should have all assignments, although the host has them.
func (l *leader) isComparisonDue(view *hostView, heartbeat *logv1.Heartbeat) bool {
	if view.comparedAt != 0 && l.now.Boot-view.comparedAt < comparisonRetry {
		return false
	}
	if l.now.Boot-l.electedAt < firstComparison || l.now.Boot-l.comparedAt < comparisonPause {
		return false
	}
	return heartbeat.ListTerm != l.term || l.loggedTime() >= heartbeat.ListTime+comparisonInterval
}

// addDesiredVolumes adds the host's desired volumes to a Grant if they are newer than knownRevision, which the host has.
func (l *leader) addDesiredVolumes(view *hostView, grant *logv1.Grant, knownRevision uint64) {
	if l.state.VolumeRevision(view.id) > knownRevision {
		grant.VolumeRevision, grant.Volumes = l.state.DesiredVolumes(view.id)
	}
	view.volumeRevision = max(knownRevision, grant.VolumeRevision)
}

// answerHeartbeat adds the fields that every answer has, and sends the Grant to the sender of the heartbeat.
func (s *server) answerHeartbeat(heartbeat *logv1.Heartbeat, grant *logv1.Grant) {
	grant.NodeId = heartbeat.NodeId
	grant.BootId = heartbeat.BootId
	grant.Nonce = heartbeat.Nonce
	grant.Settings = s.state.Settings()
	grant.LeaderId = s.leaderID()
	grant.Promoted = member.AwaitsStart(s.state.Node(heartbeat.NodeId))
	grant.Servers = s.serverList()
	grant.ServersRevision = s.state.Revision()

	s.sendGrant(heartbeat.NodeId, s.answerAddress(heartbeat), grant)
}

// answerAddress returns where the answer to a heartbeat goes. The leader prefers the recorded address. A follower
// prefers the address in the heartbeat, because a host that has moved must find the leader to have its move recorded.
func (s *server) answerAddress(heartbeat *logv1.Heartbeat) string {
	recorded := s.addressOf(heartbeat.NodeId)
	if s.leading == nil && !runsAsServer(s.state.Node(heartbeat.NodeId)) {
		return cmp.Or(heartbeat.Address, recorded)
	}
	return cmp.Or(recorded, heartbeat.Address)
}

func (s *server) sendGrant(to uint64, address string, grant *logv1.Grant) {
	envelope := &logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: grant}, SlowDisks: s.slowDisks()}
	s.sendMessage(Message{To: to, Address: address, Envelope: envelope})
}

// pushAssignments sends hosts the changes of this step without waiting for their next heartbeat. A push
// does not extend leases.
func (l *leader) pushAssignments() {
	if len(l.changedHosts) == 0 {
		return
	}

	for _, id := range slices.Sorted(maps.Keys(l.changedHosts)) {
		l.try("grant", func() { l.pushToHost(id) })
	}
	clear(l.changedHosts)
}

// pushToHost sends a host the assignments that have changed since its last Grant, and the revisions of its other desired state.
func (l *leader) pushToHost(id uint64) {
	node := l.state.Node(id)
	if !holdsLeases(node) {
		return
	}

	// A push is a delta, so this leader must have sent the revision that it builds on.
	view := l.hosts[id]
	if view == nil || view.assignmentRevision == 0 {
		return
	}

	host := node.Host
	volumeRevision := l.state.VolumeRevision(id)
	hasChanges := host.Revision > view.assignmentRevision || volumeRevision > view.volumeRevision
	if !hasChanges {
		return
	}

	push := &logv1.Grant{
		NodeId:           id,
		BootId:           host.BootId,
		Epoch:            host.Epoch,
		Sequence:         host.Sequence,
		From:             view.assignmentRevision,
		LeaderId:         l.id.ID,
		SnapshotRevision: host.SnapshotRevision,
		VolumeRevision:   volumeRevision,
		RootRevision:     host.RootRevision,

		// A VM may have a field of a newer cluster version, and an older host must not start it.
		Settings: &logv1.Settings{ClusterVersion: l.state.Settings().GetClusterVersion()},
	}
	push.To, push.Assignments = l.state.Assignments(id, push.From)

	view.volumeRevision = max(view.volumeRevision, volumeRevision)
	view.assignmentRevision = push.To
	l.sendGrant(id, l.addressOf(id), push)
}
