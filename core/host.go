package core

import (
	"math"
	"slices"
	"strconv"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// host is the part of a node that runs VMs. A host sends heartbeats to the leader, takes assignments and
// leases from the Grants, and plans each VM with a vmm.Unit. All times are BOOTTIME nanoseconds.
//
// Three rules keep it safe:
//   - Only a Grant extends a lease, and the lease is measured from when the heartbeat was sent.
//   - No VM starts before the executor has reported which VMs already run here (hasInventory).
//   - No VM is stopped before all assignments have arrived (hasAssignments), unless the host was
//     removed or shuts down.
type host struct {
	*Node
	inventory
	facts   *logv1.HostFacts
	network hostNetwork
	stalls  stalls

	// factsRecorded is set once the state has had facts of this daemon, and so its configuration.
	factsRecorded bool

	diskTester vmm.DiskTester

	// The epoch, and its leases.
	epoch          uint64
	hasAssignments bool // the full list for this epoch has arrived
	// listedAt is when the last full list was sent, and correction is the last difference that one has shown, or nil.
	listedAt           access.LeaderTime
	correction         *logv1.Correction
	assignmentRevision uint64
	settings           *logv1.Settings
	leaseDeadlines     map[uint32]int64 // by lease length in ms
	removed            bool             // removed from the cluster; no new epoch will follow

	// The longer lease for a restart.
	quorumStops  bool // as in the newest Grant
	awaitedLease bool // Heartbeat.needs_longer_lease of the last heartbeat

	// The VMs, by uid.
	units        map[string]*vmm.Unit
	nextPlanAt   int64 // earliest time at which a unit's timer expires
	lastActionID uint64
	planContext  vmm.Context
	suspensions  []InstanceSuspension // for Status
	starting     []string             // the sorted uids of the VMs that wait for their dependencies

	// The exchange with the servers.
	lastNonce          uint64
	pendingHeartbeats  map[uint64]int64  // send time of each unanswered heartbeat, by nonce
	oldestNonce        uint64            // oldest nonce that pendingHeartbeats may contain
	lastHeartbeatAt    int64             // send time of the last heartbeat
	lastRenewalAt      int64             // send time of the last heartbeat that asked for a Grant
	grantedHeartbeatAt int64             // send time of the newest heartbeat that was granted
	lastGrantAt        int64             // when the last Grant arrived
	grantedTime        access.LeaderTime // in the answer to that heartbeat
	grantedCAHash      []byte            // in the same answer
	leaderHint         uint64            // id of the presumed leader, or 0
	lastRenewalTo      uint64            // id of the server that got the last renewal
	serverCursor       int               // round-robin position in the search for a leader

	// sequence is the number of the last observation or volume inventory. Numbering starts at the
	// BOOTTIME of the daemon's start, so it keeps increasing across restarts without being stored.
	sequence                uint64
	ackedSequence           uint64
	ackedVolumeSequence     uint64
	observations            map[string]*logv1.Observation // newest observation of each VM, by uid
	rootRevision            uint64                        // of the last desired roots received
	roots                   *logv1.RootReport             // nil until first reported
	volumes                 *logv1.VolumeInventory        // volumes on this host; nil until first reported
	volumeRevision          uint64                        // of the last desired volumes received
	snapshotRevision        uint64                        // of the last list of snapshots to keep
	appliedSnapshotRevision uint64                        // of the last such list that the executor has applied
	missingSnapshots        []string                      // snapshots of that list that are not on this host
	reachable               []uint64                      // the machines that have answered a machine probe since the last heartbeat
	hasUnsent               bool                          // an observation has not been sent yet
	needsGrant              bool                          // ask for a Grant before the next renewal is due
	lastAnswer
}

// inventory is what the executor has found at its start, besides VMs and volumes.
type inventory struct {
	hasInventory   bool
	inheritedPages []shim.Page // lease pages left by the previous daemon
}

// lastAnswer describes the newest answer to a heartbeat.
type lastAnswer struct {
	refused      bool
	refusal      string // the reason
	lastAnswerAt int64
	promoted     bool // as in Grant
}

const (
	// defaultRenew is the time between renewals until a Grant has brought the settings.
	defaultRenew = 800 * milli
	// retriesPerRenewal is how much more often a host asks while its renewal is overdue.
	retriesPerRenewal = 4
	// minHeartbeatInterval limits the rate of heartbeats between renewals.
	minHeartbeatInterval = 50 * milli
	// refusedRetryInterval is the time between heartbeats after a refusal.
	refusedRetryInterval = 500 * milli
	// heartbeatTimeout is how long a host accepts the answer to a heartbeat.
	heartbeatTimeout = 60 * second
	// renewalsPerLease is the least number of renewals during one lease.
	renewalsPerLease = 3
	// maxActionsPerPlan limits the actions for one VM at a time. An action that needs no result may be followed by another.
	maxActionsPerPlan = 4
)

func newHost(n *Node) *host {
	h := &host{
		Node:              n,
		leaseDeadlines:    map[uint32]int64{},
		units:             map[string]*vmm.Unit{},
		pendingHeartbeats: map[uint64]int64{},
		observations:      map[string]*logv1.Observation{},
		lastNonce:         n.cfg.Seed,
		oldestNonce:       n.cfg.Seed,
		sequence:          uint64(n.now.Boot),

		// The first heartbeat is due at once.
		lastHeartbeatAt: n.now.Boot - defaultRenew,
		lastRenewalAt:   n.now.Boot - defaultRenew,
	}
	h.planContext = vmm.Context{
		Host:     h.shimIdentity(),
		Deadline: h.leaseDeadline,
		KillTime: h.killTime,
		NextID:   h.nextActionID,
	}
	return h
}

// handleObserved stores the executor's observations, and plans the VMs that they concern.
func (h *host) handleObserved(observed Observed) {
	h.storeHostReports(observed)

	if observed.Inventory {
		h.hasInventory = true
	}
	h.inheritedPages = append(h.inheritedPages, observed.Pages...)

	h.updateUnits(observed)
}

// storeHostReports keeps the observations that are not about a single VM for the next heartbeat.
func (h *host) storeHostReports(observed Observed) {
	if observed.Facts != nil {
		h.facts = observed.Facts
		h.needsGrant = true
	}

	if observed.Network != nil {
		h.network.report = observed.Network
		h.needsGrant = true
	}
	h.takeRouted(observed.Routed)

	if len(observed.Reachable) > 0 {
		h.reachable = slices.Compact(slices.Sorted(slices.Values(append(h.reachable, observed.Reachable...))))
		h.hasUnsent = true
	}

	if observed.Disk != 0 {
		h.diskTester.Finish(h.now.Boot, observed.Disk)
	}

	if observed.Roots != nil {
		h.roots = observed.Roots
		h.needsGrant = true
	}

	if observed.Volumes != nil {
		h.stalls.listed = observed.Volumes
		h.renewInventory()
		h.needsGrant = true
	}

	if observed.Kept > h.appliedSnapshotRevision {
		// A client may be waiting for this report. The first list of an epoch is urgent only if snapshots
		// are missing.
		isFirstList := h.appliedSnapshotRevision == 0
		if !isFirstList || len(observed.Missing) > 0 {
			h.needsGrant = true
		}
		h.appliedSnapshotRevision = observed.Kept
		h.missingSnapshots = observed.Missing
	}
}

// updateUnits passes observations to their units, and then plans those units.
func (h *host) updateUnits(observed Observed) {
	for _, report := range observed.Reports {
		unit := h.ensureUnit(report.Instance.UID)
		unit.Observe(h.now.Boot, report)
		h.noteSuspension(unit)
	}
	for _, done := range observed.Done {
		if unit := h.units[done.UID]; unit != nil {
			unit.Finish(h.now.Boot, done)
		}
	}

	for _, report := range observed.Reports {
		h.planVM(report.Instance.UID)
	}
	for _, done := range observed.Done {
		h.planVM(done.UID)
	}
	if observed.Volumes != nil {
		h.planMatching(func(unit *vmm.Unit) bool { return unit.ObserveVolumes(observed.Volumes) })
	}
	if observed.Inventory {
		h.planAll()
	}
}

func (h *host) ensureUnit(uid string) *vmm.Unit {
	unit := h.units[uid]
	if unit == nil {
		unit = vmm.NewUnit(uid)
		h.units[uid] = unit
		h.nextPlanAt = 0
	}
	return unit
}

func (h *host) planAll() { h.planMatching(func(*vmm.Unit) bool { return true }) }

// planMatching plans the units that needs selects, in the order of their uids, and recomputes
// nextPlanAt.
func (h *host) planMatching(needs func(*vmm.Unit) bool) {
	var uids []string
	// any order: sorted below
	for uid, unit := range h.units {
		if needs(unit) {
			uids = append(uids, uid)
		}
	}
	slices.Sort(uids)
	for _, uid := range uids {
		h.planVM(uid)
	}

	h.nextPlanAt = math.MaxInt64
	// any order: computes a minimum
	for _, unit := range h.units {
		h.nextPlanAt = min(h.nextPlanAt, unit.Due())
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

	var nextAction func(int64, vmm.Context) *vmm.Action
	switch {
	case h.removed:
		nextAction = unit.End
	case h.hasAssignments:
		nextAction = unit.Plan
	case h.shutdown.begunAt != 0:
		nextAction = unit.ShutDown
	default:
		return // Plan would stop a VM whose assignment has merely not arrived yet
	}

	for range maxActionsPerPlan {
		action := nextAction(h.now.Boot, h.planContext)
		if action == nil {
			break
		}
		h.out.Actions = append(h.out.Actions, *action)
	}

	h.nextPlanAt = min(h.nextPlanAt, unit.Due())
	h.trackWithdrawals(unit)
	h.trackDependencyWait(uid, unit.AwaitsDependencyStatus())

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

func (h *host) shimIdentity() shim.Host {
	return shim.Host{ID: strconv.FormatUint(h.id.ID, 10), Generation: h.id.Generation, Boot: h.cfg.BootID, Epoch: h.epoch}
}

// queueObservation gives o a sequence number and queues it for the next heartbeat, unless it equals the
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

// tick plans the units whose timers are due, and renews the leases.
func (h *host) tick() {
	if h.nextPlanAt <= h.now.Boot {
		h.planMatching(func(u *vmm.Unit) bool { return u.Due() <= h.now.Boot })
	}
	h.testDisk()
	h.reportLongerLease()
	h.searchServers()
	h.maybeSendHeartbeat()
}
