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
// the order of the orders and observations.
type Contract struct {
	daemonRun    int
	hasInventory bool                   // since the daemon started
	orders       map[uint64]vmm.Action  // unanswered, by action id
	lanes        map[string][]uint64    // ids of the actions that must be answered in order, by VM
	epochs       map[uint64]bool        // epochs with an Extend action
	keepLists    []*vmm.KeepList        // ordered since the daemon started
	volumeLists  map[uint64]bool        // revisions of the Keep actions since the daemon started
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
	// started holds the instances that were ordered to run. The value is true for Receive.
	started map[shim.Instance]bool
	// takenOver is the instance of the last TakeOver action.
	takenOver shim.Instance
	// mustBeAbsent is set from a removal until the next Build, Send, Start or Receive.
	mustBeAbsent bool
	// files is the instance that owns the VM's files on this host, or zero.
	files shim.Instance
	// lastReady is the newest instance that was ready in those files, or zero.
	lastReady shim.Instance
}

// Begins records a start of the daemon.
func (c *Contract) Begins() {
	c.daemonRun = c.daemonRun + 1
	c.hasInventory = false
	c.orders = map[uint64]vmm.Action{}
	c.lanes = map[string][]uint64{}
	c.epochs = map[uint64]bool{}
	c.keepLists = nil
	c.volumeLists = map[uint64]bool{0: true}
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

// Ordered records an action. Call it before the runner gets the action.
func (c *Contract) Ordered(a vmm.Action) {
	switch a.Verb {
	case vmm.Extend:
		c.epochs[a.Host.Epoch] = true
		return
	case vmm.KeepSnapshots:
		c.keepLists = append(c.keepLists, a.Keep)
		return
	case vmm.Keep:
		c.volumeLists[a.Revision] = true
		return
	case vmm.Prepare:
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
	}
	c.orders[a.ID] = a
	if isQueued(a.Verb) {
		c.lanes[a.Instance.UID] = append(c.lanes[a.Instance.UID], a.ID)
	}
}

// isQueued reports whether an action waits for the earlier ones of its VM.
func isQueued(v vmm.Verb) bool { return v != vmm.Build && v != vmm.Probe && v != vmm.Abandon }

// Observed records an observation, and returns its violations of the contract.
func (c *Contract) Observed(o vmm.Observed) (broken []string) {
	c.violations = nil
	if o.Inventory == c.hasInventory {
		c.addViolation("the inventory must come first, and once: this is an inventory: %v", o.Inventory)
	}
	if o.Inventory {
		c.hasInventory = true
		for uid, h := range c.vms { // any order: each alike
			if !slices.ContainsFunc(o.Reports, func(r vmm.Report) bool { return r.Instance.UID == uid }) {
				// the earlier daemon may not have reported the removal
				h.files = shim.Instance{}
				h.lastReady = shim.Instance{}
			}
		}
		for _, r := range o.Reports { // started by an earlier daemon, or by the original of a cloned host
			if h := c.historyOf(r.Instance.UID); len(h.started) == 0 && r.Liveness == vmm.Alive {
				h.started[r.Instance] = r.Incoming != 0
			}
		}
	}
	if o.Volumes != nil {
		c.checkVolumes(o.Volumes)
	}
	for _, d := range o.Done {
		c.checkDone(d)
	}
	for _, r := range o.Reports {
		c.checkReport(r)
	}
	if o.Lapsed != 0 && !c.epochs[o.Lapsed] {
		c.addViolation("epoch %d has lapsed, and none of its pages was to be extended", o.Lapsed)
	}
	if o.Kept != 0 {
		i := slices.IndexFunc(c.keepLists, func(k *vmm.KeepList) bool { return k.Revision == o.Kept })
		if i < 0 {
			c.addViolation("snapshots of revision %d are kept without an order", o.Kept)
		}
		for _, uid := range o.Missing {
			if i >= 0 && !slices.Contains(c.keepLists[i].UIDs, uid) {
				c.addViolation("the snapshot %s is missing, which is not on the list of revision %d", uid, o.Kept)
			}
		}
	}
	return c.violations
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
func (c *Contract) checkMounts(a vmm.Action) {
	for _, m := range a.Assignment.GetVolumes() {
		if !slices.ContainsFunc(c.volumes.GetVolumes(), func(v *logv1.VolumeReport) bool { return v.Uid == m.Volume.GetUid() && !v.Absent && !v.Arriving }) {
			c.addViolation("%s is started without its volume %s", a.Instance, m.Volume.GetUid())
		}
	}
}

func (c *Contract) checkDone(d vmm.Done) {
	a, ok := c.orders[d.Action]
	if !ok {
		c.addViolation("order %d of %s is answered, which was not given in this life or was answered already", d.Action, d.UID)
		return
	}
	delete(c.orders, d.Action)
	uid := a.Instance.UID
	if d.UID != uid {
		c.addViolation("the answer to %v of %s is one for %s", a.Verb, uid, d.UID)
	}
	if lane := c.lanes[uid]; isQueued(a.Verb) {
		if lane[0] != d.Action {
			c.addViolation("%v of %s (%d) is answered before %v (%d)", a.Verb, uid, d.Action, c.orders[lane[0]].Verb, lane[0])
		}
		c.lanes[uid] = slices.DeleteFunc(lane, func(id uint64) bool { return id == d.Action })
	}
	switch {
	case d.Runner != nil && (a.Verb != vmm.Build || d.Err != ""):
		c.addViolation("%v of %s gave a runner (%s)", a.Verb, uid, d.Err)
	case d.Image != nil && (a.Verb != vmm.Snapshot || d.Err != ""):
		c.addViolation("%v of %s gave an image (%s)", a.Verb, uid, d.Err)
	case d.Image == nil && a.Verb == vmm.Snapshot && d.Err == "":
		c.addViolation("a snapshot of %s gave no image", uid)
	case d.Unknown && (a.Verb != vmm.Probe || d.Err == ""):
		c.addViolation("%v of %s has an unknown result (%s)", a.Verb, uid, d.Err)
	}
	if d.Err != "" {
		return
	}
	h := c.historyOf(uid)
	switch a.Verb {
	case vmm.Stop, vmm.Kill, vmm.Pause, vmm.Resume:
		if h.reportedInRun == c.daemonRun && h.last.Liveness == vmm.Alive && h.last.Instance != a.Instance {
			c.addViolation("%v of %s is carried out, and %s is alive", a.Verb, a.Instance, h.last.Instance)
		}
	case vmm.Start, vmm.Receive:
		if f := h.files; f.UID != "" && !placedAs(f, a.Instance.Generation, a.Instance.Index) {
			c.addViolation("%s is started in the files of %s", a.Instance, f)
		}
		h.files = a.Instance
	case vmm.Remove:
		if f := h.files; f.UID != "" && !placedAs(f, a.Instance.Generation, a.Instance.Index) {
			c.addViolation("the files of %s are removed by an order for %s", f, a.Instance)
		}
		h.files = shim.Instance{}
		h.lastReady = shim.Instance{}
	}
	switch a.Verb {
	case vmm.Start:
		c.checkMounts(a)
	case vmm.Kill:
		h.markEnded(h.last.Instance, a.Instance)
	case vmm.Remove:
		h.mustBeAbsent = !slices.ContainsFunc(c.lanes[uid], func(id uint64) bool {
			v := c.orders[id].Verb
			return v == vmm.Start || v == vmm.Receive
		}) && !c.isBuilding(uid)
	}
}

// isBuilding reports whether a VM has an unanswered Build.
func (c *Contract) isBuilding(uid string) bool {
	for _, a := range c.orders {
		if a.Verb == vmm.Build && a.Instance.UID == uid {
			return true
		}
	}
	return false
}

// placedAs reports whether an instance belongs to the given incarnation.
func placedAs(i shim.Instance, generation, index uint64) bool {
	return i.Generation == generation && i.Index == index
}

func (h *history) markEnded(i ...shim.Instance) {
	h.lastEnded = slices.MaxFunc(append(i, h.lastEnded), compareInstances)
	maps.DeleteFunc(h.started, func(i shim.Instance, _ bool) bool { return compareInstances(i, h.lastEnded) <= 0 })
}

// compareInstances orders the instances of one VM by their start.
func compareInstances(a, b shim.Instance) int {
	return cmp.Or(cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.Index, b.Index), cmp.Compare(a.Attempt, b.Attempt))
}

func (c *Contract) checkReport(r vmm.Report) {
	h := c.historyOf(r.Instance.UID)
	was := h.last
	sent := h.reportedInRun
	h.last = r
	h.reportedInRun = c.daemonRun
	h.files = r.Instance
	same := was.Instance == r.Instance && was.Liveness != vmm.Absent
	moving := r.Incoming != 0 || r.Outgoing != vmm.Outgoing{}
	switch r.Liveness {
	case vmm.Absent:
		h.files = shim.Instance{}
		h.lastReady = shim.Instance{}
		if r.Ready || r.Paused || moving || r.Exit != nil || r.HandedOver != 0 {
			c.addViolation("%s is absent, and yet %+v", r.Instance, r)
		}
		return
	case vmm.Down:
		if r.Ready || r.Paused || moving {
			c.addViolation("%s is down, and yet %+v", r.Instance, r)
		}
		if same && was.Liveness == vmm.Down && was.Exit != nil && (sent == c.daemonRun || r.Exit != nil) && !sameExit(was.Exit, r.Exit) {
			c.addViolation("%s had ended by %+v, and now by %+v", r.Instance, was.Exit, r.Exit)
		}
		h.markEnded(r.Instance)
	case vmm.Alive:
		c.checkAlive(h, was, r, sent == c.daemonRun)
	}
	if r.Ready {
		h.lastReady = r.Instance
	}
	if r.NeverRun && h.lastReady.UID != "" && placedAs(h.lastReady, r.Instance.Generation, r.Instance.Index) {
		c.addViolation("%s has never run, and %s was ready", r.Instance, h.lastReady)
	}
	if h.mustBeAbsent {
		c.addViolation("%s was removed, nothing was ordered since, and it is %v", r.Instance, r.Liveness)
	}
	// After a failed offline move, a later one hands the same files over again.
	again := r.Liveness == vmm.Down && r.HandedOver > was.HandedOver
	if same && was.HandedOver != 0 && r.HandedOver != was.HandedOver && !again {
		c.addViolation("%s was handed over by migration %d, and now by %d", r.Instance, was.HandedOver, r.HandedOver)
	}
	if same && was.Restored > r.Restored {
		c.addViolation("%s had run of the restore at %d, and now of %d", r.Instance, was.Restored, r.Restored)
	}
}

func sameExit(a, b *vmm.Exit) bool { return b != nil && a.Reason == b.Reason && a.Code == b.Code }

// checkAlive checks the report of an alive instance. thisLife is true if the previous report came
// from the same daemon. A new daemon may report an earlier Incoming stage again.
func (c *Contract) checkAlive(h *history, was, r vmm.Report, thisLife bool) {
	received, may := h.started[r.Instance]
	switch {
	case h.lastEnded.UID != "" && compareInstances(r.Instance, h.lastEnded) <= 0:
		c.addViolation("%s is alive, and %s was dead already", r.Instance, h.lastEnded)
	case !may:
		c.addViolation("%s is alive without an order to run", r.Instance)
	case r.Exit != nil:
		c.addViolation("%s is alive, and has ended: %+v", r.Instance, r.Exit)
	case r.Paused && !r.Ready:
		c.addViolation("%s is paused, and not ready", r.Instance)
	case (r.Incoming != 0 || r.HandedOver != 0) && r.Ready:
		c.addViolation("%s is ready, and coming (%v) or handed over (%d)", r.Instance, r.Incoming, r.HandedOver)
	case r.Incoming != 0 && !received:
		c.addViolation("%s was started, and waits for its guest: %v", r.Instance, r.Incoming)
	case r.Incoming == 0 && received && h.takenOver != r.Instance:
		c.addViolation("%s runs without an order to take over", r.Instance)
	}
	if was.Instance != r.Instance || was.Liveness != vmm.Alive {
		return
	}
	switch {
	case was.RunGeneration != r.RunGeneration || was.SpecGeneration != r.SpecGeneration:
		c.addViolation("%s was started with generation %d, spec %d, and now %d, %d",
			r.Instance, was.RunGeneration, was.SpecGeneration, r.RunGeneration, r.SpecGeneration)
	case was.Incoming == 0 && r.Incoming != 0, thisLife && r.Incoming != 0 && r.Incoming < was.Incoming:
		c.addViolation("%s was %q, and is %q", r.Instance, was.Incoming, r.Incoming)
	case was.BootMiB != 0 && r.BootMiB != was.BootMiB:
		c.addViolation("%s was started with %d MiB, and now with %d", r.Instance, was.BootMiB, r.BootMiB)
	}
}
