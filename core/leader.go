package core

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// leader holds a server's additional state during one term as leader. Nothing in it is persisted, so
// a new leader waits the full window before it fences a host. Fields that end in At are BOOTTIME
// nanoseconds.
type leader struct {
	*server
	term         uint64
	electedAt    int64
	electedIndex uint64 // the last entry of the log at that time
	outage       outage // before the election

	loggedBase uint64 // the logged time at loggedAt
	loggedAt   int64

	hosts           map[uint64]*hostView
	changedHosts    map[uint64]struct{} // hosts whose record changed in this step
	fenceCandidates []*hostView         // see checkHost; empty between ticks
	awaitedFence    commandIdentity     // the last fence of fenceAwaitedHost
	machineProbing

	rollCall rollCall // replaces the rounds during a slow write

	// The cache of hashOfCA.
	hashedCA *logv1.Authority
	caHash   []byte

	// Periodic duties.
	confProposedAt    int64            // last proposal of a configuration change
	comparedAt        int64            // last complete list of assignments that was sent for a comparison
	replannedAt       int64            // last call of replan
	replanCursor      []byte           // see State.NeedsReplan
	standbyCursor     string           // see State.DueStandbys
	choreProposedAt   int64            // last proposal of a PlaceOp or PruneArtifactsOp
	versionProposedAt map[uint64]int64 // by node id

	// Live migrations.
	migrationProposedAt map[uint64]int64 // last proposal of a switch or cancellation, by migration id
	dueMigrations       []string         // names of the VMs for the next advanceMigrations

	// The network table.
	pushedTable      uint64 // Meta.network_revision at the start of the last push of the table
	pushedHost       uint64 // the last node of an unfinished push, or 0
	nextTablePushAt  int64
	routedEverywhere uint64 // the revision of the table that all routers had at the last tick

	queue queue
}

// hostView is the leader's volatile state for one host. The times of heartbeats and grants start at the
// election.
type hostView struct {
	id uint64

	// Signs that the host is running.
	lastHeartbeatAt  int64 // last heartbeat, ignoring other boots while the epoch is active
	ownerHeartbeatAt int64 // last heartbeat of the boot that owns the epoch
	anyHeartbeatAt   int64 // last heartbeat of any boot
	reachableAt      int64 // last report that the machine has answered a probe, or 0
	lapsedAt         int64 // the first of the latest heartbeats, if the host had no lease at any of them; otherwise 0
	order            heartbeatOrder
	lastReport       lastReport
	calledAt         int64 // when callHost last sent it a ServerList

	// The leases.
	grantedAt      int64  // the start of the fencing window
	grantEpoch     uint64 // the epoch that grantedAt refers to
	fencingEpoch   uint64 // epoch for which a fence was proposed in this term
	renewMs        uint32 // in the last Grant; the host learns of a shorter interval only with the next
	fenceTriedAt   int64  // when the state was last asked whether something waits for a fence
	isFenceAwaited bool   // its answer

	// The longer lease for a restart.
	outlastsRestart bool  // all instances have it, and keep it
	returnsLeaseAt  int64 // the last heartbeat after which the host may have returned it

	// Proposals that may not be applied yet.
	livenessProposedAt int64 // last proposal of a FenceOp or SuspectOp
	bootProposedAt     int64 // last proposal of a HostBootOp; separate, so that it can't delay a fence
	addressProposedAt  int64
	unreported         *logv1.Heartbeat // waits for the next batch, or is nil

	// How much of the state has reached the host.
	assignmentRevision uint64               // last sent to the host
	comparedAt         int64                // when the host was last sent all assignments for a comparison, or 0
	volumeRevision     uint64               // last sent or announced to the host
	networkCursor      *logv1.NetworkCursor // the end of the last page that was sent, if it was complete
	routedRevision     uint64               // as in the last heartbeat

	otherBoots      map[string]int64 // first heartbeat of each boot that does not own the epoch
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
		server:              s,
		term:                term,
		electedAt:           s.now.Boot,
		electedIndex:        s.log.lastIndex(),
		outage:              s.leadership.outageUntil(s.now.Boot),
		loggedBase:          s.state.Meta().LoggedTime,
		loggedAt:            s.now.Boot,
		hosts:               map[uint64]*hostView{},
		changedHosts:        map[uint64]struct{}{},
		queue:               queue{unapplied: map[commandIdentity]struct{}{}},
		versionProposedAt:   map[uint64]int64{},
		migrationProposedAt: map[uint64]int64{},
	}
	l.assumeCurrentTables()
	l.revisitMigrations()
	return l
}

// viewOfHost returns the view of a host, and creates it if necessary. An earlier leader may have granted
// leases until the election, so the fencing window of a new view starts then.
func (l *leader) viewOfHost(id uint64) *hostView {
	view := l.hosts[id]
	if view == nil {
		view = &hostView{
			id:               id,
			lastHeartbeatAt:  l.electedAt,
			ownerHeartbeatAt: l.electedAt,
			anyHeartbeatAt:   l.electedAt,
			grantedAt:        l.electedAt,
		}
		l.hosts[id] = view
	}
	return view
}

// loggedTime returns the current logged time: the base plus the time elapsed on this node since
// then.
func (l *leader) loggedTime() uint64 {
	return l.loggedBase + uint64(l.now.Boot-l.loggedAt)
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
	if l.state.Settings() == nil {
		return
	}

	l.revisitMigrations()

	l.routedEverywhere = l.state.Revision() // noteRouted lowers it
	l.silentHosts = nil
	for node := range l.state.Nodes {
		if node.Host == nil {
			continue
		}
		l.callHost(node)
		l.noteRouted(node)
		if node.Host.Epoch != 0 {
			l.try("fence", func() { l.checkHost(node) })
		}
	}
	l.fenceAwaitedHost()

	l.recordAbsences(l.state.Voting())
	l.queue.isConfigDue = true
	l.releaseStoppingVoters()

	if l.now.Boot-l.replannedAt >= second {
		l.replan()
	}
	l.proposeChore()
}

// proposeChore continues the placement of waiting VMs, or else collects garbage.
func (l *leader) proposeChore() {
	isIdle := l.log.lastIndex() == l.state.Revision() && !l.writer.busy
	isDue := l.now.Boot-l.choreProposedAt >= second

	switch {
	case l.state.NeedsPlaceOp() && (isDue || isIdle):
		// Each entry places some waiting VMs, so only an idle log needs more entries soon.
		l.choreProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{}}})
	case isDue && l.isCollectionDue():
		l.choreProposedAt = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_PruneArtifacts{PruneArtifacts: &logv1.PruneArtifactsOp{}}})
	}
}

func (l *leader) isCollectionDue() (isDue bool) {
	l.try("prune_artifacts", func() { isDue = l.state.CollectDue(l.loggedTime()) })
	return isDue
}

// replan looks at the waiting work again, and proposes an entry if some of it can proceed. A later call
// repeats a lost proposal.
func (l *leader) replan() {
	l.replannedAt = l.now.Boot
	l.proposeStandbys()

	var repairs *logv1.RepairCopiesOp
	l.try("repair_copies", func() { repairs = l.state.DueRepairs(l.loggedTime()) })
	if repairs != nil {
		l.propose(&logv1.Command{Op: &logv1.Command_RepairCopies{RepairCopies: repairs}})
	}

	isNeeded := true // if the trial fails, the entry sets the failing tasks aside
	l.try("place", func() { isNeeded, l.replanCursor = l.state.NeedsReplan(l.replanCursor) })
	if isNeeded {
		l.propose(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{Replan: true}}})
	}
}

// proposeStandbys proposes other standbys for the next VMs that need them.
func (l *leader) proposeStandbys() {
	var names []string
	l.try("place", func() { names, l.standbyCursor = l.state.DueStandbys(l.standbyCursor) })
	if len(names) > 0 {
		l.propose(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{StandbysOf: names}}})
	}
}

// noteChange marks the hosts and migrations that a changed record concerns.
func (l *leader) noteChange(change *cluster.Change) {
	if id, ok := change.Node(); ok {
		l.changedHosts[id] = struct{}{}
		l.noteRouted(l.state.Node(id)) // a host that returns counts before the next tick
	}

	if vm, ok := change.Record.(*logv1.VM); ok && vm.Migration.GetOther() != nil {
		l.dueMigrations = append(l.dueMigrations, vm.Name)
	}

	if volume, ok := change.Record.(*logv1.ClusterVolume); ok {
		l.changedHosts[volume.NodeId] = struct{}{}
		for _, c := range volume.Copies {
			l.changedHosts[c.NodeId] = struct{}{}
		}
	}
}
