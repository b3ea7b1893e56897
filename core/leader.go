package core

import (
	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// leader holds a server's additional state during one term as leader. Nothing in it is persisted, so
// a new leader waits the full window before it fences a host. Fields that end in At are BOOTTIME
// nanoseconds.
type leader struct {
	*server
	term      uint64
	electedAt int64
	outage    outage // before the election

	loggedBase uint64 // the logged time at loggedAt
	loggedAt   int64

	hosts               map[uint64]*hostView
	changedHosts        map[uint64]struct{} // hosts whose record changed in this step
	confProposedAt      int64               // last proposal of a configuration change
	replannedAt         int64               // last call of replan
	replanCursor        []byte              // see State.NeedsReplan
	choreProposedAt     int64               // last proposal of a PlaceOp or CollectOp
	levelProposedAt     map[uint64]int64    // by node id
	migrationProposedAt map[uint64]int64    // last proposal of a switch or cancellation, by migration id
	dueMigrations       []string            // names of the VMs for the next advanceMigrations
	pushedTable         uint64              // Meta.network_revision at the start of the last push of the table
	pushedHost          uint64              // the last node of an unfinished push, or 0
	nextTablePushAt     int64
	routedEverywhere    uint64 // the revision of the table that all routers had at the last tick

	queued      []*raftpb.Entry // commands of clients that are not proposed yet
	queuedBytes int
	queuedUntil uint64 // the commit index for which they wait
}

// hostView is the leader's volatile state for one host. The times of Syncs and grants start at the
// election.
type hostView struct {
	id uint64

	// Signs that the host is running.
	lastSyncAt  int64 // last Sync, ignoring other boots while the epoch is active
	ownerSyncAt int64 // last Sync of the boot that owns the epoch
	anySyncAt   int64 // last Sync of any boot
	newestNonce uint64
	calledAt    int64 // when callHost last sent it a Directory

	// The leases.
	grantedAt    int64  // the start of the fencing window
	grantEpoch   uint64 // the epoch that grantedAt refers to
	fencingEpoch uint64 // epoch for which a fence was proposed in this term
	renewMs      uint32 // in the last Grant; the host learns of a shorter interval only with the next

	// Proposals that may not be applied yet.
	livenessProposedAt int64 // last proposal of a FenceOp or SuspectOp
	bootProposedAt     int64 // last proposal of a HostBootOp; separate, so that it can't delay a fence
	addressProposedAt  int64
	reportProposedAt   int64
	proposedSequence   uint64 // highest sequence in a proposed report of reportEpoch
	reportEpoch        uint64

	// How much of the state has reached the host.
	assignmentRevision uint64               // last sent to the host
	volumeRevision     uint64               // last sent or announced to the host
	networkCursor      *logv1.NetworkCursor // the end of the last page that was sent, if it was complete
	routedRevision     uint64               // as in the last Sync

	otherBoots      map[string]int64 // first Sync of each boot that does not own the epoch
	cloneProposedAt int64
}

// hostProposalRetry is how long the leader waits before it repeats a proposal about a host.
const hostProposalRetry = second

// mayProposeAgain reports whether an earlier proposal has had enough time to be applied.
func (l *leader) mayProposeAgain(proposedAt int64) bool {
	return l.now.Boot-proposedAt >= hostProposalRetry
}

func newLeader(s *server, term uint64) *leader {
	l := &leader{
		server: s, term: term, electedAt: s.now.Boot, outage: s.leadership.outageUntil(s.now.Boot),
		loggedBase: s.state.Meta().LoggedTime, loggedAt: s.now.Boot,
		hosts: map[uint64]*hostView{}, changedHosts: map[uint64]struct{}{}, levelProposedAt: map[uint64]int64{}, migrationProposedAt: map[uint64]int64{},
	}
	l.assumeCurrentTables()
	l.revisitMigrations()
	return l
}

func (l *leader) viewOfHost(id uint64) *hostView {
	v := l.hosts[id]
	if v == nil {
		v = &hostView{id: id, lastSyncAt: l.electedAt, ownerSyncAt: l.electedAt, anySyncAt: l.electedAt, grantedAt: l.electedAt}
		l.hosts[id] = v
	}
	return v
}

// loggedTime returns the current logged time: the base plus the time elapsed on this node since
// then.
func (l *leader) loggedTime() uint64 {
	return l.loggedBase + uint64(l.now.Boot-l.loggedAt)
}

// propose appends a command to the log, and reports whether Raft accepted it. The caller must retry
// a dropped command.
func (l *leader) propose(cmd *logv1.Command) bool {
	return l.proposeEntries([]*raftpb.Entry{l.newEntry(cmd)})
}

// queueCommand proposes a client's command once the previous ones are committed, as in Nagle's algorithm (RFC 896).
// The commands that arrive meanwhile share their messages and disk writes. Each keeps an entry of its own,
// because its index is the revision, and a part of the uid. The client's server repeats a dropped command.
func (l *leader) queueCommand(cmd *logv1.Command) {
	e := l.newEntry(cmd)
	l.queued = append(l.queued, e)
	l.queuedBytes += len(e.Data)
	if l.queuedBytes >= l.batchBytes { // Raft limits only what it has
		l.proposeQueued()
	}
}

func (l *leader) proposeQueued() {
	if len(l.queued) == 0 {
		return
	}

	last, _ := l.log.LastIndex()
	if l.proposeEntries(l.queued) {
		l.queuedUntil = last + 1
	}
	l.queued = nil
	l.queuedBytes = 0
}

func (l *leader) proposeEntries(entries []*raftpb.Entry) bool {
	err := l.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(l.id.ID), Entries: entries})
	return l.countProposals(len(entries), err)
}

func (l *leader) newEntry(cmd *logv1.Command) *raftpb.Entry {
	return &raftpb.Entry{Data: encodeMessage(withTimes(cmd, l.loggedTime(), l.now.Wall))}
}

// withTimes returns a shallow copy of cmd with the given times. The RPC handler may still be reading
// the original.
func withTimes(cmd *logv1.Command, logged uint64, wall int64) *logv1.Command {
	return &logv1.Command{
		LoggedTime: logged, WallTime: wall,
		RequestId: cmd.RequestId, Principal: cmd.Principal, PayloadHash: cmd.PayloadHash, Session: cmd.Session, Op: cmd.Op,
		IfUid: cmd.IfUid, IfRevision: cmd.IfRevision, IfSession: cmd.IfSession, Tags: cmd.Tags, Credential: cmd.Credential,
	}
}

// advanceLoggedTime keeps the leader's logged time from falling behind that of an applied command.
func (l *leader) advanceLoggedTime(cmd *logv1.Command) {
	if t := cmd.GetLoggedTime(); t > l.loggedTime() {
		l.loggedBase = t
		l.loggedAt = l.now.Boot
	}
}

// tick runs the leader's periodic duties: checking hosts, changing the Raft configuration, placing
// waiting VMs and collecting garbage.
func (l *leader) tick() {
	settings := l.state.Settings()
	if settings == nil {
		return
	}

	l.revisitMigrations()
	l.routedEverywhere = l.state.Revision()
	l.state.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil {
			return true
		}
		l.callHost(n)
		l.noteRouted(n)
		if n.Host.Epoch != 0 {
			l.checkHost(settings, n)
		}
		return true
	})

	servers := l.state.Voting()
	l.recordAbsences(servers)
	l.reconcileConfig(servers)
	l.recordLevel(l.id.ID, l.cfg.Level)

	if l.now.Boot-l.replannedAt >= second {
		l.replan()
	}
	l.proposeChore()
}

// proposeChore continues the placement of waiting VMs, or else collects garbage.
func (l *leader) proposeChore() {
	last, _ := l.log.LastIndex()
	isIdle := last == l.state.Revision() && !l.writer.busy
	isDue := l.now.Boot-l.choreProposedAt >= second

	switch {
	case l.state.NeedsPlaceOp() && (isDue || isIdle):
		// Each entry places some waiting VMs, so only an idle log needs more entries soon.
		l.choreProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{}}})
	case isDue && l.state.CollectDue(l.loggedTime()):
		l.choreProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Collect{Collect: &logv1.CollectOp{}}})
	}
}

// replan looks at the waiting work again, and proposes an entry if some of it can proceed. A later call
// repeats a lost proposal.
func (l *leader) replan() {
	l.replannedAt = l.now.Boot
	if op := l.state.DueRepairs(l.loggedTime()); op != nil {
		l.propose(&logv1.Command{Op: &logv1.Command_RepairCopies{RepairCopies: op}})
	}

	isNeeded, next := l.state.NeedsReplan(l.replanCursor)
	l.replanCursor = next
	if isNeeded {
		l.propose(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{Replan: true}}})
	}
}

// checkHost marks an unresponsive host as suspect, and fences it when its window has passed. The
// window is skipped if an operator has confirmed that the machine is off and no Syncs arrive from
// it.
func (l *leader) checkHost(settings *logv1.Settings, node *logv1.Node) {
	view := l.viewOfHost(node.Id)
	host := node.Host
	if view.grantEpoch != host.Epoch {
		// A grant may have been in flight when the epoch began, so start the window now.
		view.grantEpoch = host.Epoch
		view.grantedAt = l.now.Boot
		view.lastSyncAt = max(view.lastSyncAt, view.anySyncAt) // the Syncs of a new boot did not count before its epoch
	}
	if !l.mayProposeAgain(view.livenessProposedAt) {
		return
	}

	threeRenewals := 3 * int64(max(settings.RenewMs, view.renewMs)) * milli
	isOwnerSilent := l.now.Boot-max(view.ownerSyncAt, view.grantedAt) >= threeRenewals
	isSilent := l.now.Boot-view.lastSyncAt >= threeRenewals
	isActive := hasActiveEpoch(node)
	isWatched := isActive || node.Lost || host.RefusedBoot != ""

	switch {
	case host.Off && isOwnerSilent:
		// An operator may have confirmed the wrong machine, so the Syncs must have stopped too.
		l.proposeFence(view, node, &logv1.FenceOp{Off: true})
	case isActive && l.hasWindowPassed(view, node, false):
		l.proposeFence(view, node, &logv1.FenceOp{})
	case host.EpochState == logv1.EpochState_EPOCH_STATE_FENCED && l.hasWindowPassed(view, node, true):
		// VMs with a long lease may run beyond the first fence, so they have a second one.
		l.proposeFence(view, node, &logv1.FenceOp{Long: true})
	case isWatched && isSilent && countsAsResponding(host):
		l.proposeSuspect(view, node, true)
	}
}

// countsAsResponding reports whether the state lacks a record that a host has stopped syncing. A host that
// has reported an expired lease is suspect although it responds.
func countsAsResponding(host *logv1.HostState) bool { return !host.Suspect || host.Lapsed }

// hasWindowPassed reports whether the host got no grant for its whole fencing window. LeastWindow is
// checked first, because WindowOf scans all VMs of the host.
func (l *leader) hasWindowPassed(view *hostView, node *logv1.Node, long bool) bool {
	silent := l.now.Boot - view.grantedAt
	return silent >= l.state.LeastWindow(long) && silent >= l.state.WindowOf(node, long)
}

// proposeFence proposes the end of a host's epoch, and blocks further grants for it in this term. A
// leader of another term has no such block, so Apply ignores the entry unless it was appended in
// this term.
func (l *leader) proposeFence(view *hostView, node *logv1.Node, op *logv1.FenceOp) {
	view.fencingEpoch = node.Host.Epoch
	view.livenessProposedAt = l.now.Boot
	op.NodeId = node.Id
	op.Epoch = node.Host.Epoch
	op.Term = l.term
	op.WaitedNs = l.now.Boot - view.grantedAt
	l.propose(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
}

func (l *leader) proposeSuspect(view *hostView, node *logv1.Node, suspect bool) {
	view.livenessProposedAt = l.now.Boot
	op := &logv1.SuspectOp{NodeId: node.Id, Epoch: node.Host.Epoch, Suspect: suspect}
	if suspect && view.lastSyncAt == l.electedAt { // the host's last contact was with an earlier leader
		op.OutageNs = l.outage.length
		op.UnknownOutage = l.outage.isUnknown
	}
	l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}
