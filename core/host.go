package core

import (
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// host is the part of a node that runs VMs. A host sends Syncs to the leader, takes assignments and
// leases from the Grants, and plans each VM with a vmm.Unit. All times are BOOTTIME nanoseconds.
//
// Three rules keep it safe:
//   - Only a Grant extends a lease, and the lease is measured from when the Sync was sent.
//   - No VM starts before the runner has reported which VMs already run here (hasInventory).
//   - No VM is stopped before all assignments have arrived (hasAssignments), unless the host was
//     removed or shuts down.
type host struct {
	*Node
	inventory
	facts   *logv1.HostFacts
	network hostNetwork
	stalls  stalls

	epoch              uint64
	hasAssignments     bool // the full list for this epoch has arrived
	assignmentRevision uint64
	settings           *logv1.Settings
	leaseDeadlines     map[uint32]int64 // by lease length in ms
	expiredLengths     []uint32         // of this epoch's pages that had expired before this daemon got a Grant
	lapsed             bool             // a lease has expired, so this epoch can't be used any more
	removed            bool             // removed from the cluster; no new epoch will follow

	units        map[string]*vmm.Unit
	nextPlanAt   int64 // earliest time at which a unit's timer expires
	lastActionID uint64
	planContext  vmm.Context

	lastNonce     uint64
	pendingSyncs  map[uint64]int64  // send time of each unanswered Sync, by nonce
	oldestNonce   uint64            // oldest nonce that pendingSyncs may contain
	lastSyncAt    int64             // send time of the last Sync
	lastRenewalAt int64             // send time of the last Sync that asked for a Grant
	grantedSyncAt int64             // send time of the newest Sync that was granted
	grantedTime   access.LeaderTime // in the answer to that Sync
	leaderHint    uint64            // id of the presumed leader, or 0
	lastRenewalTo uint64            // id of the server that got the last renewal
	serverCursor  int               // round-robin position in the search for a leader

	// sequence is the number of the last observation or volume inventory. Numbering starts at the
	// BOOTTIME of the daemon's start, so it keeps increasing across restarts without being stored.
	sequence                uint64
	ackedSequence           uint64
	ackedVolumeSequence     uint64
	observations            map[string]*logv1.Observation // newest observation of each VM, by uid
	prepareRevision         uint64                        // of the list of Nix runners to prepare
	prepared                []*logv1.Prepared             // the runners of that list that are ready
	volumes                 *logv1.VolumeInventory        // volumes on this host; nil until first reported
	volumeRevision          uint64                        // of the last volume orders received
	snapshotRevision        uint64                        // of the last list of snapshots to keep
	appliedSnapshotRevision uint64                        // of the last such list that the runner has applied
	missingSnapshots        []string                      // snapshots of that list that are not on this host
	hasUnsent               bool                          // an observation has not been sent yet
	needsGrant              bool                          // ask for a Grant before the next renewal is due
	lastAnswer
}

// inventory is what the runner has found at its start, besides VMs and volumes.
type inventory struct {
	hasInventory   bool
	inheritedPages []shim.Page // lease pages left by the previous daemon
}

// lastAnswer describes the newest answer to a Sync.
type lastAnswer struct {
	refused      bool
	refusal      string // the reason
	lastAnswerAt int64
	promoted     bool // as in Grant
}

const (
	defaultRenew = 3 * second
	// minSyncInterval limits the rate of Syncs between renewals.
	minSyncInterval = 50 * milli
	// refusedRetryInterval is the time between Syncs after a refusal.
	refusedRetryInterval = 500 * milli
	// syncTimeout is how long a host accepts the answer to a Sync.
	syncTimeout = 60 * second
)

func newHost(n *Node) *host {
	h := &host{
		Node: n, leaseDeadlines: map[uint32]int64{}, units: map[string]*vmm.Unit{},
		pendingSyncs: map[uint64]int64{}, observations: map[string]*logv1.Observation{},
		lastNonce: n.cfg.Seed, oldestNonce: n.cfg.Seed,
		lastSyncAt: n.now.Boot - defaultRenew, lastRenewalAt: n.now.Boot - defaultRenew, sequence: uint64(n.now.Boot),
	}
	h.planContext = vmm.Context{Host: h.shimIdentity(), Deadline: h.leaseDeadline, KillTime: h.killTime, NextID: h.nextActionID}
	return h
}

// handleObserved stores the runner's observations, and plans the VMs that they concern.
func (h *host) handleObserved(o Observed) {
	if o.Facts != nil {
		h.facts = o.Facts
		h.noteHang()
		h.needsGrant = true
	}
	if o.Network != nil {
		h.network.report = o.Network
		h.needsGrant = true
	}
	h.takeRouted(o.Routed)
	if o.Prepared != nil {
		h.prepared = o.Prepared
		h.needsGrant = true
	}
	if o.Volumes != nil {
		h.stalls.listed = o.Volumes
		h.renewInventory()
		h.needsGrant = true
	}
	if o.Kept > h.appliedSnapshotRevision {
		// A client may be waiting for this report. The first list of an epoch is urgent only if snapshots
		// are missing.
		if h.appliedSnapshotRevision != 0 || len(o.Missing) > 0 {
			h.needsGrant = true
		}
		h.appliedSnapshotRevision = o.Kept
		h.missingSnapshots = o.Missing
	}

	h.hasInventory = h.hasInventory || o.Inventory
	h.inheritedPages = append(h.inheritedPages, o.Pages...)
	if o.Lapsed != 0 && o.Lapsed == h.epoch {
		h.lapsed = true
	}

	h.updateUnits(o)
}

// updateUnits passes observations to their units, and then plans those units.
func (h *host) updateUnits(o Observed) {
	for _, r := range o.Reports {
		u := h.ensureUnit(r.Instance.UID)
		u.Observe(h.now.Boot, r)
	}
	for _, d := range o.Done {
		if u := h.units[d.UID]; u != nil {
			u.Finish(h.now.Boot, d)
		}
	}

	for _, r := range o.Reports {
		h.planVM(r.Instance.UID)
	}
	for _, d := range o.Done {
		h.planVM(d.UID)
	}
	if o.Volumes != nil {
		h.planMatching(func(u *vmm.Unit) bool { return u.ObserveVolumes(o.Volumes) })
	}
	if o.Inventory {
		h.planAll()
	}
}

func (h *host) ensureUnit(uid string) *vmm.Unit {
	u := h.units[uid]
	if u == nil {
		u = vmm.NewUnit(uid)
		h.units[uid] = u
		h.nextPlanAt = 0
	}
	return u
}

func (h *host) planAll() { h.planMatching(func(*vmm.Unit) bool { return true }) }

// planMatching plans the units that needs selects, in the order of their uids, and recomputes
// nextPlanAt.
func (h *host) planMatching(needs func(*vmm.Unit) bool) {
	var list []string
	// any order: sorted below
	for uid, u := range h.units {
		if needs(u) {
			list = append(list, uid)
		}
	}
	slices.Sort(list)
	for _, uid := range list {
		h.planVM(uid)
	}

	h.nextPlanAt = math.MaxInt64
	// any order: computes a minimum
	for _, u := range h.units {
		h.nextPlanAt = min(h.nextPlanAt, u.Due())
	}
}

// planVM emits the next actions for one VM, and queues its observation for the leader. An idle unit
// is dropped.
func (h *host) planVM(uid string) {
	unit := h.units[uid]
	// Before the inventory, a start could duplicate an instance that the previous daemon has left.
	if unit == nil || !h.hasInventory {
		return
	}

	next := unit.Plan
	switch {
	case h.removed:
		next = unit.End
	case !h.hasAssignments && h.shutdown.begunAt != 0:
		next = unit.ShutDown
	case !h.hasAssignments:
		return // Plan would stop a VM whose assignment has merely not arrived yet
	}
	for range 4 { // an action that needs no result may be followed by another
		a := next(h.now.Boot, h.planContext)
		if a == nil {
			break
		}
		h.out.Actions = append(h.out.Actions, *a)
	}

	h.nextPlanAt = min(h.nextPlanAt, unit.Due())
	h.trackWithdrawal(uid, unit.AwaitsWithdrawal())
	if unit.Idle() {
		delete(h.units, uid)
		delete(h.observations, uid)
		return
	}
	if unit.Want != nil {
		h.queueObservation(unit.Observation())
	}
}

func (h *host) nextActionID() uint64 {
	h.lastActionID++
	return h.lastActionID
}

// leaseDeadline returns the deadline of the lease with the given length. Once any lease has expired
// it returns 0, so nothing more starts in this epoch.
func (h *host) leaseDeadline(lengthMs uint32) int64 {
	if h.lapsed {
		return 0
	}
	return h.leaseDeadlines[lengthMs]
}

func (h *host) shimIdentity() shim.Host {
	return shim.Host{ID: strconv.FormatUint(h.id.ID, 10), Generation: h.id.Generation, Boot: h.cfg.BootID, Epoch: h.epoch}
}

// queueObservation gives o a sequence number and queues it for the next Sync, unless it equals the
// VM's previous observation.
func (h *host) queueObservation(o *logv1.Observation) {
	if old := h.observations[o.Uid]; old != nil {
		o.Sequence = old.Sequence
		if logv1.Equal(o, old) {
			return
		}
	}

	h.sequence++
	o.Sequence = h.sequence
	h.observations[o.Uid] = o
	h.hasUnsent = true
}

// tick detects expired leases, plans the units whose timers are due, and renews the leases.
func (h *host) tick() {
	// any order: one expired lease is enough
	for _, d := range h.leaseDeadlines {
		h.lapsed = h.lapsed || d <= h.now.Boot
	}
	if h.nextPlanAt <= h.now.Boot {
		h.planMatching(func(u *vmm.Unit) bool { return u.Due() <= h.now.Boot })
	}
	h.searchServers()
	h.maybeSync()
}

// maybeSync sends a Sync if a renewal is due, or if there is something to ask or report. A Sync that
// only carries observations is marked as News, and the leader does not answer it.
func (h *host) maybeSync() {
	if h.removed || !h.hasInventory {
		return
	}

	renew := h.renewalInterval()
	isDue := h.now.Boot-h.lastRenewalAt >= h.shortenWhileWaiting(renew) || h.hasNewLeader()
	sendsEarly := (h.needsGrant || h.hasUnsent) && h.now.Boot-h.lastSyncAt >= minSyncInterval
	if !isDue && !sendsEarly {
		return
	}

	isOverdue := h.now.Boot-h.grantedSyncAt > 2*renew
	to := h.syncTarget(isDue && isOverdue)
	if to == 0 {
		return
	}

	hasUsableEpoch := h.epoch != 0 && !h.lapsed && !h.refused
	isOnlyNews := hasUsableEpoch && !isDue && !h.needsGrant
	h.sendSync(to, isOnlyNews)
}

// renewalInterval returns the regular time between renewals.
func (h *host) renewalInterval() int64 {
	if h.settings == nil {
		return defaultRenew
	}

	renew := int64(h.settings.RenewMs) * milli
	// A shorter lease may still be in use from before the cluster's lease was lengthened. Renew it often
	// enough that one lost message stops no VM.
	// any order: computes a minimum
	for ms := range h.leaseDeadlines {
		renew = min(renew, int64(ms)*milli/3)
	}
	return renew
}

// shortenWhileWaiting returns renew, or a shorter interval while the host waits for a decision of the cluster.
func (h *host) shortenWhileWaiting(renew int64) int64 {
	if h.refused {
		renew = min(renew, refusedRetryInterval)
	}
	if len(h.network.withdrawing) > 0 {
		renew = min(renew, withdrawalSyncInterval)
	}
	if h.hasShutdownNews() {
		renew = min(renew, shutdownSyncInterval)
	}
	return renew
}

// sendSync sends a Sync to a server, and notes the time from which its Grant will extend the leases.
func (h *host) sendSync(to uint64, news bool) {
	h.needsGrant = false
	h.hasUnsent = false
	h.lastSyncAt = h.now.Boot
	if !news {
		h.lastRenewalAt = h.now.Boot
		h.lastRenewalTo = to
	}

	h.lastNonce++
	h.pendingSyncs[h.lastNonce] = h.now.Boot
	h.expireSyncs()

	h.updateStalls()
	sync := &logv1.Sync{
		NodeId: h.id.ID, BootId: h.cfg.BootID, Epoch: h.epoch, Nonce: h.lastNonce, Revision: h.assignmentRevision,
		Observations: h.unackedObservations(), Lapsed: h.lapsed, Address: h.ownAddress(),
		PrepareRevision: h.prepareRevision, Prepared: h.prepared, News: news, VolumeRevision: h.volumeRevision,
		SnapshotRevision: h.snapshotRevision, SnapshotsKept: h.appliedSnapshotRevision, SnapshotsMissing: h.missingSnapshots,
		Shutdown: h.shutdownReport(), RoutedRevision: h.network.routedRevision, Withdrawing: h.network.withdrawing,
	}

	// Nearly each VM has a volume, so the inventory would be most of a renewal.
	if h.volumes.GetSequence() > h.ackedVolumeSequence {
		sync.Volumes = h.volumes
	}

	// Facts are repeated, because no answer confirms that the state has them.
	if !news {
		sync.Facts = h.facts
		sync.Network = h.network.report
		sync.NetworkCursor = h.network.table.Cursor()
	}
	h.sendMessage(Message{To: to, Address: h.addressOf(to), Envelope: &logv1.Envelope{Body: &logv1.Envelope_Sync{Sync: sync}}})
}

// hasNewLeader reports whether the leader of this server has changed since the last renewal.
// The election may have used up most of a lease.
func (h *host) hasNewLeader() bool {
	return h.server != nil && h.server.leaderID() != 0 && h.server.leaderID() != h.lastRenewalTo
}

// expireSyncs drops the pending Syncs that are older than syncTimeout.
func (h *host) expireSyncs() {
	for ; h.oldestNonce != h.lastNonce; h.oldestNonce++ {
		if at, waits := h.pendingSyncs[h.oldestNonce]; waits && h.now.Boot-at <= syncTimeout {
			return
		}
		delete(h.pendingSyncs, h.oldestNonce)
	}
}

func (h *host) unackedObservations() []*logv1.Observation {
	var list []*logv1.Observation
	// any order: sorted below
	for _, o := range h.observations {
		if o.Sequence > h.ackedSequence {
			list = append(list, o)
		}
	}
	slices.SortFunc(list, func(a, b *logv1.Observation) int { return int(int64(a.Sequence) - int64(b.Sequence)) })
	return list
}

// syncTarget returns the server to send a Sync to, or 0 if no server is known. Without a leader
// hint, or if the leader has not granted the last renewals, the host tries the servers in turn.
func (h *host) syncTarget(silent bool) uint64 {
	if h.server != nil {
		if lead := h.server.leaderID(); lead != 0 || h.server.starts.wait != 0 { // answers would go to the old address
			return lead
		}
	}
	if h.leaderHint != 0 && !silent {
		return h.leaderHint
	}

	list := h.servers
	if h.hasState() { // a promoted host must renew its leases before it has the state
		list = h.server.serverList()
	}
	if len(list) == 0 {
		return 0
	}
	h.serverCursor++
	h.leaderHint = list[h.serverCursor%len(list)].Id
	return h.leaderHint
}

// handleGrant processes the answer to a Sync, or a push of assignments (nonce 0).
func (h *host) handleGrant(from uint64, g *logv1.Grant) {
	// The Grant of an earlier boot would give this boot an epoch that it does not own.
	if g.NodeId != h.id.ID || g.BootId != h.cfg.BootID {
		return
	}
	// A Grant from before the removal can arrive after it.
	if h.removed {
		return
	}
	if g.Nonce == 0 {
		h.handlePush(g)
		return
	}

	// A lease is measured from when the Sync was sent, so an answer is useless without that time.
	sent, isPending := h.pendingSyncs[g.Nonce]
	if !isPending {
		return
	}
	delete(h.pendingSyncs, g.Nonce)

	if g.Removed {
		h.removed = true
		h.planAll()
		return
	}

	h.updateServers(from, g)
	h.promoted = g.Promoted
	h.refused = !g.Granted
	h.refusal = g.Refusal
	h.lastAnswerAt = h.now.Boot

	// A delayed Grant must not take the host back to an epoch that has ended.
	if !g.Granted || g.Epoch < h.epoch || g.Epoch == 0 {
		return
	}
	h.acceptGrant(g, sent)
}

// handlePush takes the changes that the leader has sent without a Sync. A push neither begins an epoch nor
// extends a lease, because no round has confirmed its sender.
func (h *host) handlePush(g *logv1.Grant) {
	if h.epoch == 0 || g.Epoch != h.epoch {
		return
	}

	h.takeNetworkPage(g)
	if g.To != 0 { // a push may have only a page
		h.takeAssignments(g)
	}

	// Ask for the snapshot list and volume orders instead of trusting a push. A push meant for the
	// previous daemon can arrive after its orders were executed, reverted and forgotten.
	if g.SnapshotRevision > h.snapshotRevision || g.VolumeRevision > h.volumeRevision {
		h.needsGrant = true
	}
}

// acceptGrant takes the epoch, the orders and the leases of a Grant. sent is the send time of its Sync.
func (h *host) acceptGrant(g *logv1.Grant, sent int64) {
	sameEpoch := h.hasAssignments && g.Epoch == h.epoch
	if sameEpoch {
		h.countRenewal()
	}
	// A late Grant extends nothing, and its settings could bring back a lease length that is about to expire.
	late := sameEpoch && sent < h.grantedSyncAt
	if g.Epoch > h.epoch {
		h.enterEpoch(g.Epoch)
	}
	if sent >= h.grantedSyncAt {
		h.grantedSyncAt = sent
		h.grantedTime = access.LeaderTime{Term: g.Term, Logged: g.LoggedTime}
	}

	h.takeShutdown(g)
	h.takeNetworkPage(g)
	h.takeVolumeOrders(g)
	h.takeAssignments(g)
	h.takeWithdrawn(g, sent)
	h.takePreparations(g)
	h.takeSnapshotList(g)

	if !late {
		h.settings = g.Settings
		h.extendLeases(sent)
	}
	if sameEpoch {
		h.planMatching((*vmm.Unit).Starved)
	} else {
		h.planAll()
	}
}

// updateServers takes the leader hint and the list of servers from g. After a redirect, the host
// asks the new leader without delay.
func (h *host) updateServers(from uint64, g *logv1.Grant) {
	if g.LeaderId != 0 && g.LeaderId != h.leaderHint {
		h.leaderHint = g.LeaderId
		isRedirect := !g.Granted && from != g.LeaderId
		h.needsGrant = h.needsGrant || isRedirect
	} else if g.LeaderId == 0 {
		h.leaderHint = 0
	}
	if len(g.Servers) > 0 {
		h.saveServers(g.Servers, g.ServersRevision)
	}
}

// enterEpoch discards the leases, observations and revisions of the previous epoch.
//
// A restarted daemon enters its old epoch again. The host then adopts every unexpired lease page of
// that epoch. An expired page ends the epoch if it is needed before dropUnusedLeases has deleted it.
func (h *host) enterEpoch(epoch uint64) {

	h.epoch = epoch
	h.assignmentRevision = 0
	h.hasAssignments = false
	h.ackedSequence = 0
	h.snapshotRevision = 0
	h.appliedSnapshotRevision = 0
	h.missingSnapshots = nil
	h.ackedVolumeSequence = 0
	clear(h.leaseDeadlines)
	clear(h.observations)
	h.lapsed = false
	h.expiredLengths = nil

	for _, p := range h.inheritedPages {
		if p.Host != h.shimIdentity() {
			continue
		}
		ms := uint32(p.Lease / milli)
		if int64(p.Deadline) > h.now.Boot {
			h.leaseDeadlines[ms] = int64(p.Deadline)
		} else {
			h.expiredLengths = append(h.expiredLengths, ms)
		}
	}
	h.inheritedPages = nil

	h.needsGrant = h.needsGrant || h.network.report != nil // only a Sync of the epoch records it, and VMs wait for it
	h.planContext.Host = h.shimIdentity()
}

// takeAssignments applies the assignments in g, if they are a current full list or a delta from the
// host's revision. Stale ones are ignored.
func (h *host) takeAssignments(g *logv1.Grant) {
	h.ackedSequence = max(h.ackedSequence, g.Sequence)
	h.ackedVolumeSequence = max(h.ackedVolumeSequence, g.VolumeSequence)

	isCurrentList := g.From == 0 && g.To >= h.assignmentRevision
	isDelta := g.From != 0
	switch {
	case isCurrentList && (g.Granted || h.hasAssignments):
		h.replaceAssignments(g.Assignments)
	case isDelta && g.From == h.assignmentRevision && h.hasAssignments:
		// The revision must match, because an older delta could undo newer assignments.
		for _, a := range g.Assignments {
			h.ensureUnit(a.Uid).Want = a
		}
	case g.From > h.assignmentRevision:
		h.needsGrant = true // a delta was lost
		return
	default:
		return
	}

	h.assignmentRevision = g.To
	h.hasAssignments = true
	for _, a := range g.Assignments {
		h.planVM(a.Uid)
	}
	h.dropRemovedUnits()
}

// takePreparations emits a Prepare action if the list of Nix runners to prepare has changed.
func (h *host) takePreparations(g *logv1.Grant) {
	if g.PrepareRevision <= h.prepareRevision { // a late Grant may omit its list
		return
	}
	h.prepareRevision = g.PrepareRevision
	h.out.Actions = append(h.out.Actions, vmm.Action{
		ID: h.nextActionID(), Verb: vmm.Prepare, Host: h.shimIdentity(), Preparations: g.Preparations,
	})
}

// takeVolumeOrders passes newer volume orders to the runner. g must be an answer and not a push: see
// handleGrant.
func (h *host) takeVolumeOrders(g *logv1.Grant) {
	if g.VolumeRevision <= h.volumeRevision {
		return
	}
	h.volumeRevision = g.VolumeRevision
	h.out.Actions = append(h.out.Actions, vmm.Action{
		ID: h.nextActionID(), Verb: vmm.Keep, Host: h.shimIdentity(), Volumes: g.Volumes, Revision: g.VolumeRevision,
	})
}

// takeSnapshotList passes a newer list of snapshots to keep to the runner. The assignments must be
// as new as the list, because older ones could still order a snapshot that the list has dropped.
func (h *host) takeSnapshotList(g *logv1.Grant) {
	if g.SnapshotRevision <= h.snapshotRevision || !h.hasAssignments || h.assignmentRevision < g.To {
		return
	}
	h.snapshotRevision = g.SnapshotRevision
	h.out.Actions = append(h.out.Actions, vmm.Action{
		ID: h.nextActionID(), Verb: vmm.KeepSnapshots, Host: h.shimIdentity(),
		Keep: &vmm.KeepList{Generation: h.id.Generation, Revision: g.SnapshotRevision, UIDs: g.Snapshots, Known: g.Known},
	})
}

// replaceAssignments replaces all of the host's assignments with list.
func (h *host) replaceAssignments(list []*logv1.Assignment) {
	// any order: units are independent
	for _, u := range h.units {
		u.Want = nil
	}
	for _, a := range list {
		h.ensureUnit(a.Uid).Want = a
	}
	if h.hasInventory {
		h.planAll()
	}
}

// dropRemovedUnits drops the units whose removal the cluster has acknowledged.
func (h *host) dropRemovedUnits() {
	// any order: units are independent
	for uid, u := range h.units {
		o := h.observations[uid]
		isAcknowledged := o.GetRemoved() && o.Sequence <= h.ackedSequence
		if u.Removed() && isAcknowledged {
			delete(h.units, uid)
			delete(h.observations, uid)
		}
	}
}

// extendLeases extends each lease to its length after sent, the send time of the granted Sync.
//
// An expired lease is never extended, and it ends the epoch. The lease page enforces the same rule.
// So each page is renewed until dropUnusedLeases has deleted it.
func (h *host) extendLeases(sent int64) {
	lengths := map[uint32]struct{}{h.settings.LeaseMs: {}, h.settings.LongLeaseMs: {}}
	// any order: collected in a set
	for _, u := range h.units {
		if ms := u.Want.GetLeaseMs(); ms != 0 {
			lengths[ms] = struct{}{}
		}
	}
	unused := h.dropUnusedLeases(lengths)
	// any order: collected in a set
	for ms := range h.leaseDeadlines {
		lengths[ms] = struct{}{}
	}

	extend := vmm.Action{ID: h.nextActionID(), Verb: vmm.Extend, Host: h.shimIdentity(), Unused: unused}
	for _, ms := range slices.Sorted(maps.Keys(lengths)) {
		deadline := sent + int64(ms)*milli
		old := h.leaseDeadlines[ms]
		if old != 0 && old <= h.now.Boot {
			h.lapsed = true
		}
		if deadline <= old || deadline <= h.now.Boot || h.lapsed {
			continue
		}
		h.leaseDeadlines[ms] = deadline
		extend.Leases = append(extend.Leases, vmm.Lease{Length: ms, Deadline: deadline})
	}

	if len(extend.Leases)+len(extend.Unused) > 0 {
		h.out.Actions = append(h.out.Actions, extend)
	}
}

// dropUnusedLeases forgets and returns the lengths of the pages that are not needed, once no instance
// can be using them. An earlier, shorter lease would otherwise still end the epoch in a short outage.
func (h *host) dropUnusedLeases(needed map[uint32]struct{}) []uint32 {
	lengths := append(slices.Sorted(maps.Keys(h.leaseDeadlines)), h.expiredLengths...)
	unused := slices.DeleteFunc(lengths, func(ms uint32) bool {
		_, ok := needed[ms]
		return ok
	})
	if len(unused) == 0 || !h.hasAssignments || h.lapsed {
		return nil
	}
	// any order: one is enough
	for _, u := range h.units {
		if u.MayUseOtherLease() {
			return nil
		}
	}

	for _, ms := range unused {
		delete(h.leaseDeadlines, ms)
	}
	h.expiredLengths = nil
	return unused
}
