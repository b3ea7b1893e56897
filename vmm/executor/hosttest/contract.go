package hosttest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Contract watches one host from its first start on. Call its methods from one goroutine at a time, in
// the order of the actions and observations.
type Contract struct {
	daemonRun    int
	hasInventory bool                   // since the daemon started
	actions      map[uint64]vmm.Action  // unanswered, by action id
	lanes        map[string][]uint64    // ids of the actions that must be answered in order, by VM
	keepLists    []*vmm.KeepList        // issued since the daemon started
	volumeLists  map[uint64]bool        // revisions of the ReconcileVolumes actions since the daemon started
	volumes      *logv1.VolumeInventory // the newest of this daemon
	vms          map[string]*history
	violations   []string
}

// history holds the relevant actions and reports of one VM.
type history struct {
	last          vmm.Report
	reportedInRun int // daemonRun at the last report
	// lastEnded is the newest instance that has ended.
	lastEnded shim.Instance
	// started holds the instances that were asked to run. The value is true for Receive.
	started map[shim.Instance]bool
	// takenOver is the instance of the last TakeOver action.
	takenOver shim.Instance
	// switches holds the Switch actions.
	switches []vmm.Action
	// mustBeAbsent is set from a removal until the next Build, Send, Start or Receive.
	mustBeAbsent bool
	// files is the instance that owns the VM's files on this host, or zero.
	files shim.Instance
	// lastReady is the newest instance that was ready in those files, or zero.
	lastReady shim.Instance
}

// Begins records a start of the daemon. It must be the first call.
func (c *Contract) Begins() {
	c.daemonRun++
	c.hasInventory = false
	c.actions = map[uint64]vmm.Action{}
	c.lanes = map[string][]uint64{}
	c.keepLists = nil
	c.volumeLists = map[uint64]bool{0: true} // the revision before the first ReconcileVolumes
	c.volumes = nil

	if c.vms == nil {
		c.vms = map[string]*history{}
	}
}

func (c *Contract) historyOf(uid string) *history {
	h := c.vms[uid]
	if h == nil {
		h = &history{started: map[shim.Instance]bool{}}
		c.vms[uid] = h
	}
	return h
}

// Issued records an action. Call it before the executor gets the action.
func (c *Contract) Issued(a vmm.Action) {
	// These actions concern the whole host, and have no Done.
	switch a.Verb {
	case vmm.KeepSnapshots:
		c.keepLists = append(c.keepLists, a.Keep)
		return
	case vmm.ReconcileVolumes:
		c.volumeLists[a.Revision] = true
		return
	case vmm.Extend, vmm.ReconcileRoots, vmm.ProbeMachines, vmm.TestDisk:
		return
	}

	h := c.historyOf(a.Instance.UID)
	switch a.Verb {
	case vmm.Start, vmm.Receive:
		h.started[a.Instance] = a.Verb == vmm.Receive
		h.mustBeAbsent = false
	case vmm.Build, vmm.Send:
		h.mustBeAbsent = false
	case vmm.TakeOver:
		h.takenOver = a.Instance
	case vmm.Switch:
		h.switches = append(h.switches, a)
	}

	c.actions[a.ID] = a
	if isQueued(a.Verb) {
		c.lanes[a.Instance.UID] = append(c.lanes[a.Instance.UID], a.ID)
	}
}

// isQueued reports whether an action waits for the earlier ones of its VM.
func isQueued(verb vmm.Verb) bool {
	return verb != vmm.Build && verb != vmm.Probe && verb != vmm.Abandon
}

// Observed records an observation, and returns its violations of the contract.
func (c *Contract) Observed(observed vmm.Observed) (broken []string) {
	c.violations = nil

	mustBeInventory := !c.hasInventory
	if observed.Inventory != mustBeInventory {
		c.addViolation("the inventory must come first, and once: this is an inventory: %v", observed.Inventory)
	}
	if observed.Inventory {
		c.recordInventory(observed.Reports)
	}

	if observed.Volumes != nil {
		c.checkVolumes(observed.Volumes)
	}
	for _, done := range observed.Done {
		c.checkDone(done)
	}
	for _, report := range observed.Reports {
		c.checkReport(report)
	}

	if observed.Kept != 0 {
		c.checkKept(observed.Kept, observed.Missing)
	}
	return c.violations
}

// recordInventory accepts the changes that the contract could not see before this daemon started.
func (c *Contract) recordInventory(reports []vmm.Report) {
	c.hasInventory = true

	// The earlier daemon may not have reported a removal.
	isListed := map[string]bool{}
	for _, report := range reports {
		isListed[report.Instance.UID] = true
	}
	for uid, past := range c.vms { // any order: each alike
		if !isListed[uid] {
			past.forgetFiles()
		}
	}

	// An instance may have been started by an earlier daemon, or by the original of a cloned host.
	for _, report := range reports {
		past := c.historyOf(report.Instance.UID)
		if len(past.started) == 0 && report.Liveness == vmm.Alive {
			past.started[report.Instance] = report.Incoming != 0
		}
	}
}

// checkKept checks the result of a KeepSnapshots.
func (c *Contract) checkKept(revision uint64, missing []string) {
	i := slices.IndexFunc(c.keepLists, func(list *vmm.KeepList) bool { return list.Revision == revision })
	if i < 0 {
		c.addViolation("snapshots of revision %d are kept without an order", revision)
		return
	}

	for _, uid := range missing {
		if !slices.Contains(c.keepLists[i].UIDs, uid) {
			c.addViolation("the snapshot %s is missing, which is not on the list of revision %d", uid, revision)
		}
	}
}

func (c *Contract) addViolation(format string, args ...any) {
	c.violations = append(c.violations, fmt.Sprintf(format, args...))
}

func (c *Contract) checkVolumes(inv *logv1.VolumeInventory) {
	if !c.volumeLists[inv.Revision] || inv.Revision < c.volumes.GetRevision() {
		c.addViolation("the volumes are those of revision %d, which is outdated or was not ordered", inv.Revision)
	}
	for _, v := range inv.Volumes {
		if v.Absent && v.Error == "" {
			c.addViolation("the volume %s is absent without an error", v.Uid)
		}
	}
	c.volumes = inv
}

// checkMounts checks the volumes of a successful Start.
func (c *Contract) checkMounts(action vmm.Action) {
	for _, mount := range action.Assignment.GetVolumes() {
		uid := mount.Volume.GetUid()
		isComplete := func(volume *logv1.VolumeReport) bool { return volume.Uid == uid && !volume.Absent && !volume.Arriving }
		if !slices.ContainsFunc(c.volumes.GetVolumes(), isComplete) {
			c.addViolation("%s is started without its volume %s", action.Instance, uid)
		}
	}
}

// checkDone checks the answer to an action, and removes that action from the unanswered ones.
func (c *Contract) checkDone(done vmm.Done) {
	action, ok := c.actions[done.Action]
	if !ok {
		c.addViolation("order %d of %s is answered, which was not given in this life or was answered already", done.Action, done.UID)
		return
	}
	delete(c.actions, done.Action)

	uid := action.Instance.UID
	if done.UID != uid {
		c.addViolation("the answer to %v of %s is one for %s", action.Verb, uid, done.UID)
	}
	if isQueued(action.Verb) {
		lane := c.lanes[uid]
		if first := lane[0]; first != done.Action {
			c.addViolation("%v of %s (%d) is answered before %v (%d)", action.Verb, uid, done.Action, c.actions[first].Verb, first)
		}
		c.lanes[uid] = slices.DeleteFunc(lane, func(id uint64) bool { return id == done.Action })
	}

	c.checkResult(action, done)
	if done.Err == "" {
		c.checkSuccess(action)
	}
}

// checkResult checks that an answer has only the values that belong to its action.
func (c *Contract) checkResult(action vmm.Action, done vmm.Done) {
	uid := action.Instance.UID
	hasFailed := done.Err != ""
	mayHaveRunner := action.Verb == vmm.Build && !hasFailed
	needsImage := action.Verb == vmm.Snapshot && !hasFailed
	mayBeUnknown := action.Verb == vmm.Probe && hasFailed

	switch {
	case done.Runner != nil && !mayHaveRunner:
		c.addViolation("%v of %s gave a runner (%s)", action.Verb, uid, done.Err)
	case done.Image != nil && !needsImage:
		c.addViolation("%v of %s gave an image (%s)", action.Verb, uid, done.Err)
	case done.Image == nil && needsImage:
		c.addViolation("a snapshot of %s gave no image", uid)
	case done.Unknown && !mayBeUnknown:
		c.addViolation("%v of %s has an unknown result (%s)", action.Verb, uid, done.Err)
	}
}

// checkSuccess checks that an action was allowed to succeed, and records its effect.
func (c *Contract) checkSuccess(action vmm.Action) {
	uid := action.Instance.UID
	past := c.historyOf(uid)
	hasOtherFiles := past.files.UID != "" && !isSameIncarnation(past.files, action.Instance)

	switch action.Verb {
	case vmm.Stop, vmm.Kill, vmm.Pause, vmm.Resume:
		isAlive := past.reportedInRun == c.daemonRun && past.last.Liveness == vmm.Alive
		if isAlive && past.last.Instance != action.Instance {
			c.addViolation("%v of %s is carried out, and %s is alive", action.Verb, action.Instance, past.last.Instance)
		}
		if action.Verb == vmm.Kill {
			past.markEnded(past.last.Instance, action.Instance)
		}

	case vmm.Start, vmm.Receive:
		if hasOtherFiles {
			c.addViolation("%s is started in the files of %s", action.Instance, past.files)
		}
		past.files = action.Instance
		if action.Verb == vmm.Start {
			c.checkMounts(action)
		}

	case vmm.Remove:
		if hasOtherFiles {
			c.addViolation("the files of %s are removed by an order for %s", past.files, action.Instance)
		}
		past.forgetFiles()
		past.mustBeAbsent = !c.isStarting(uid) && !c.isBuilding(uid)
	}
}

// isStarting reports whether a VM has an unanswered Start or Receive.
func (c *Contract) isStarting(uid string) bool {
	return slices.ContainsFunc(c.lanes[uid], func(id uint64) bool {
		verb := c.actions[id].Verb
		return verb == vmm.Start || verb == vmm.Receive
	})
}

// isBuilding reports whether a VM has an unanswered Build.
func (c *Contract) isBuilding(uid string) bool {
	for _, a := range c.actions {
		if a.Verb == vmm.Build && a.Instance.UID == uid {
			return true
		}
	}
	return false
}

// isSameIncarnation reports whether two instances of one VM differ at most in their attempt.
func isSameIncarnation(a, b shim.Instance) bool {
	return a.Generation == b.Generation && a.Index == b.Index
}

// forgetFiles records that the VM has no files on this host.
func (h *history) forgetFiles() {
	h.files = shim.Instance{}
	h.lastReady = shim.Instance{}
}

// markEnded records that some instances, and all earlier ones, can't be alive any more.
func (h *history) markEnded(ended ...shim.Instance) {
	h.lastEnded = slices.MaxFunc(append(ended, h.lastEnded), compareInstances)
	maps.DeleteFunc(h.started, func(i shim.Instance, _ bool) bool { return compareInstances(i, h.lastEnded) <= 0 })
}

// compareInstances orders the instances of one VM by their start.
func compareInstances(a, b shim.Instance) int {
	return cmp.Or(cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.Index, b.Index), cmp.Compare(a.Attempt, b.Attempt))
}

// checkReport checks a report by itself and against the previous one of its VM, and records it.
func (c *Contract) checkReport(report vmm.Report) {
	past := c.historyOf(report.Instance.UID)
	previous := past.last
	isSameDaemon := past.reportedInRun == c.daemonRun
	past.last = report
	past.reportedInRun = c.daemonRun
	past.files = report.Instance

	switch report.Liveness {
	case vmm.Absent:
		past.forgetFiles()
		hasHistory := report.Exit != nil || report.HandedOver != 0
		if hasGuest(report) || hasHistory {
			c.addViolation("%s is absent, and yet %+v", report.Instance, report)
		}
		return

	case vmm.Down:
		c.checkDown(previous, report, isSameDaemon)
		past.markEnded(report.Instance)

	case vmm.Alive:
		c.checkAlive(past, report)
		if previous.Instance == report.Instance && previous.Liveness == vmm.Alive {
			c.checkStillAlive(previous, report, isSameDaemon)
		}
	}

	if report.Ready {
		past.lastReady = report.Instance
	}
	wasReady := past.lastReady.UID != "" && isSameIncarnation(past.lastReady, report.Instance)
	if report.NeverRun && wasReady {
		c.addViolation("%s has never run, and %s was ready", report.Instance, past.lastReady)
	}
	if past.mustBeAbsent {
		c.addViolation("%s was removed, nothing was ordered since, and it is %v", report.Instance, report.Liveness)
	}

	if previous.Instance == report.Instance && previous.Liveness != vmm.Absent {
		c.checkPermanentFacts(previous, report)
	}
}

// hasGuest reports whether a report has a state that only a live instance can have.
func hasGuest(report vmm.Report) bool {
	isMigrating := report.Incoming != 0 || report.Outgoing != vmm.Outgoing{}
	return report.Ready || report.Paused || isMigrating
}

// checkDown checks the report of an instance that is down. isSameDaemon is true if this daemon has also sent the
// previous report.
func (c *Contract) checkDown(previous, report vmm.Report, isSameDaemon bool) {
	if hasGuest(report) {
		c.addViolation("%s is down, and yet %+v", report.Instance, report)
	}

	wasDown := previous.Instance == report.Instance && previous.Liveness == vmm.Down
	if !wasDown || previous.Exit == nil {
		return
	}
	isLostInRestart := !isSameDaemon && report.Exit == nil
	if !isLostInRestart && !sameExit(previous.Exit, report.Exit) {
		c.addViolation("%s had ended by %+v, and now by %+v", report.Instance, previous.Exit, report.Exit)
	}
}

func sameExit(a, b *vmm.Exit) bool { return b != nil && a.Reason == b.Reason && a.Code == b.Code }

// checkAlive checks that an instance may be alive, and that its report is consistent.
func (c *Contract) checkAlive(past *history, report vmm.Report) {
	wasReceived, wasIssued := past.started[report.Instance]
	hasEnded := past.lastEnded.UID != "" && compareInstances(report.Instance, past.lastEnded) <= 0
	isIncoming := report.Incoming != 0
	belongsElsewhere := isIncoming || report.HandedOver != 0
	awaitsTakeOver := wasReceived && past.takenOver != report.Instance

	switch {
	case hasEnded:
		c.addViolation("%s is alive, and %s was dead already", report.Instance, past.lastEnded)
	case !wasIssued:
		c.addViolation("%s is alive without an order to run", report.Instance)
	case report.Exit != nil:
		c.addViolation("%s is alive, and has ended: %+v", report.Instance, report.Exit)
	case report.Paused && !report.Ready:
		c.addViolation("%s is paused, and not ready", report.Instance)
	case report.Ready && belongsElsewhere:
		c.addViolation("%s is ready, and coming (%v) or handed over (%d)", report.Instance, report.Incoming, report.HandedOver)
	case isIncoming && !wasReceived:
		c.addViolation("%s was started, and waits for its guest: %v", report.Instance, report.Incoming)
	case !isIncoming && awaitsTakeOver:
		c.addViolation("%s runs without an order to take over", report.Instance)
	}
}

// checkStillAlive compares two successive reports of one live instance.
func (c *Contract) checkStillAlive(previous, report vmm.Report, isSameDaemon bool) {
	// A new daemon may report an earlier stage again, but an instance never becomes incoming after its start.
	hasBecomeIncoming := previous.Incoming == 0 && report.Incoming != 0
	hasEarlierStage := report.Incoming != 0 && report.Incoming < previous.Incoming
	hasGoneBack := hasBecomeIncoming || (isSameDaemon && hasEarlierStage)

	isItsSwitch := func(a vmm.Action) bool {
		return a.Instance == report.Instance && a.Assignment.SpecGeneration == report.SpecGeneration
	}
	hasSwitched := report.SpecGeneration > previous.SpecGeneration && slices.ContainsFunc(c.historyOf(report.Instance.UID).switches, isItsSwitch)
	hasOtherSpec := previous.SpecGeneration != report.SpecGeneration && !hasSwitched

	switch {
	case previous.RunGeneration != report.RunGeneration || hasOtherSpec:
		c.addViolation("%s was started with generation %d, spec %d, and now %d, %d",
			report.Instance, previous.RunGeneration, previous.SpecGeneration, report.RunGeneration, report.SpecGeneration)
	case hasGoneBack:
		c.addViolation("%s was %q, and is %q", report.Instance, previous.Incoming, report.Incoming)
	case previous.BootMiB != 0 && report.BootMiB != previous.BootMiB:
		c.addViolation("%s was started with %d MiB, and now with %d", report.Instance, previous.BootMiB, report.BootMiB)
	}
}

// checkPermanentFacts checks that two successive reports of one instance undo no handover and no restore.
func (c *Contract) checkPermanentFacts(previous, report vmm.Report) {
	// After a failed offline move, a later one hands the same files over again.
	isLaterMove := report.Liveness == vmm.Down && report.HandedOver > previous.HandedOver
	hasHandoverChanged := previous.HandedOver != 0 && report.HandedOver != previous.HandedOver
	if hasHandoverChanged && !isLaterMove {
		c.addViolation("%s was handed over by migration %d, and now by %d", report.Instance, previous.HandedOver, report.HandedOver)
	}

	if previous.Restored > report.Restored {
		c.addViolation("%s had run of the restore at %d, and now of %d", report.Instance, previous.Restored, report.Restored)
	}
}
