package world

import (
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/replica"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file is the adapter that stands in for vmm/executor, and executes each vmm.Action as
// vmm/action.go specifies. Its decisions about leases, adoption and hand-overs are those of package vmrecord: see record.go.
// The adapter ends with its daemon. Shims and guests keep running, and the next daemon finds them in its inventory.
//
// The adapter may be slow, fail any action, and be killed or paused between any two steps. The adapter
// never:
//   - reorders the actions of one VM;
//   - reports success for a Start whose VM has not run;
//   - reports a VM as Down while its shim or guest exists.

// actionQueue is the queue of actions for one VM.
type actionQueue struct {
	uid   string
	queue []vmm.Action
	busy  bool
	// begunAt is when the oldest action was scheduled.
	begunAt int64
	// killing is set while a Kill waits for the VM's processes to exit.
	killing bool
	// building is the id of a Start that waits for Nix, or 0.
	building uint64
	// abandonedBy is the id of the newest Abandon, which voids the earlier starts.
	abandonedBy uint64
	// extendedAt is when the last Extend before the newest action is executed.
	extendedAt int64
}

// isExecuting reports whether the action with this id is in progress. The queue may be nil.
func (q *actionQueue) isExecuting(id uint64) bool {
	if q == nil || !q.busy {
		return false
	}
	return len(q.queue) > 0 && q.queue[0].ID == id
}

// scheduleAt schedules an event that is dropped if the daemon ends before it.
func (d *Daemon) scheduleAt(at int64, event queued) {
	event.at = at
	event.m = d.Machine
	event.owner = d.PID
	d.Machine.w.push(event)
}

// dispatchAction begins an action of the node, or puts it into the queue of its VM.
func (d *Daemon) dispatchAction(a vmm.Action) {
	m := d.Machine
	w := m.w
	w.trace.AddUint(uint64(a.Verb)<<32 ^ a.ID)
	w.trace.AddString(a.Instance.UID)
	isRoutine := a.Verb == vmm.Extend || a.Verb == vmm.ReconcileRoots || a.Verb == vmm.ReconcileVolumes
	if !isRoutine {
		w.LogEvent(m, a)
	}
	Emit(w, ActionIssued{d, a})

	switch a.Verb {
	case vmm.Extend:
		// An extension never overtakes an earlier one.
		d.extendedAt = max(d.extendedAt, w.Now+chance.Uniform(m.Rand, 0, 2*time.Millisecond))
		d.scheduleAt(d.extendedAt, queued{kind: evExtend, ref: a})
	case vmm.TestDisk:
		d.testDisk()
	case vmm.ProbeMachines:
		d.startMachineProbe(a)
	case vmm.ReconcileRoots:
		d.setDesiredRoots(a)
	case vmm.ReconcileVolumes:
		d.setDesiredVolumes(a)
	case vmm.KeepSnapshots:
		d.keepSnapshots(a)
	case vmm.Probe:
		d.startProbe(a)
	case vmm.Abandon:
		d.startAbandon(a)
	case vmm.Build:
		d.startBuild(a)
	default:
		d.enqueueAction(a)
	}
}

// enqueueAction appends an action to the queue of its VM. One that ends the VM first cancels the VM's long work.
func (d *Daemon) enqueueAction(a vmm.Action) {
	uid := a.Instance.UID
	switch a.Verb {
	case vmm.Stop:
		d.cancelSaves(uid)
	case vmm.Kill, vmm.Remove:
		d.cancelSaves(uid)
		d.endBuild(uid, "cancelled")
		d.cancelStart(d.queueOf(uid))
	}

	actions := d.queueOf(uid)
	actions.queue = append(actions.queue, a)
	actions.extendedAt = d.extendedAt
	d.scheduleAction(actions)
}

func (d *Daemon) queueOf(uid string) *actionQueue {
	if d.actions[uid] == nil {
		d.actions[uid] = &actionQueue{uid: uid}
	}
	return d.actions[uid]
}

// scheduleAction schedules the oldest action of a VM, unless one is in progress.
func (d *Daemon) scheduleAction(actions *actionQueue) {
	if actions.busy || len(actions.queue) == 0 {
		return
	}

	m := d.Machine
	w := m.w
	actions.busy = true
	actions.begunAt = w.Now

	after := chance.Uniform(m.Rand, 100*time.Microsecond, 10*time.Millisecond)
	if actions.queue[0].Verb == vmm.Remove {
		slow, _ := w.DrawFailpoint("RemoveSlow", m.Place(), w.Rates.EndFails, time.Second, 10*time.Second)
		after += int64(slow)
	}

	// As in the executor, the action waits for earlier Extends, which may delete or create its lease page.
	d.scheduleAt(max(w.Now+after, actions.extendedAt), queued{kind: evAction, ref: actions})
}

// finishAction reports the current action of a VM as done, if it has this id, and schedules the next
// one.
func (d *Daemon) finishAction(uid string, id uint64, err string) {
	actions := d.actions[uid]
	if !actions.isExecuting(id) {
		return
	}

	finished := actions.queue[0]
	actions.queue = actions.queue[1:]
	actions.busy = false
	actions.killing = false

	d.reportDone(finished, err)
	d.scheduleAction(actions)
}

// startBuild begins a Build outside the VM's queue, and cancels the previous one.
func (d *Daemon) startBuild(a vmm.Action) {
	m := d.Machine
	w := m.w
	if m.crashesAt(crashpoint.Action[vmm.Build].Before) {
		return
	}
	defer m.crashesAt(crashpoint.Action[vmm.Build].After)

	d.endBuild(a.Instance.UID, "a newer one was requested")
	d.builds[a.Instance.UID] = a
	if nixBuilt(a.Assignment) || isOfflineTarget(a.Assignment) {
		d.ensureBuildDir(a)
	}

	if nixBuilt(a.Assignment) || copiesFromPeer(a.Assignment) {
		after, err := d.drawBuildResult(a.Assignment)
		d.scheduleAt(w.Now+after, queued{kind: evBuilt, ref: buildResult{a, err}})
		return
	}

	after := chance.Uniform(m.Rand, 100*time.Microsecond, time.Second)
	slow, _ := w.DrawFailpoint("BuildSlow", m.Place(), w.Rates.BuildSlow, 0, 40*time.Second)
	d.scheduleAt(w.Now+after+int64(slow), queued{kind: evBuilt, ref: buildResult{a, ""}})
}

// buildResult is a Build with the error that Nix will return, if any.
type buildResult struct {
	action vmm.Action
	err    string
}

func (d *Daemon) endBuild(uid, err string) {
	if a, ok := d.builds[uid]; ok {
		delete(d.builds, uid)
		d.reportDone(a, err)
	}
}

// finishBuild completes a Build, unless it was cancelled.
func (d *Daemon) finishBuild(result buildResult) {
	w := d.Machine.w
	a := result.action
	uid := a.Instance.UID
	if d.builds[uid].ID != a.ID {
		return
	}

	if err := d.fetchImages(a.Assignment); err != "" {
		d.endFetch(a, err)
		return
	}

	if result.err != "" {
		Emit(w, BuildFailed{d, a})
	}
	if nixBuilt(a.Assignment) {
		d.finishNixBuild(a, result.err)
		return
	}

	if _, fails := w.DrawFailpoint("BuildFails", d.Machine.Place(), w.Rates.BuildFails, 0, 0); fails {
		d.endFetch(a, "the build failed: out of luck")
		return
	}
	if d.Machine.failsWithNewKernel("KernelNotFetched", a) {
		d.endFetch(a, "no node has sent the kernel")
		return
	}
	d.endFetch(a, d.populateVolumes(a))
}

// endFetch ends a Build that has not come as far as Nix, or needs none.
func (d *Daemon) endFetch(a vmm.Action, err string) {
	if err != "" {
		Emit(d.Machine.w, FetchFailed{a})
	}
	d.endBuild(a.Instance.UID, err)
}

// runNextAction executes the oldest action of a VM, between its crash points.
func (d *Daemon) runNextAction(actions *actionQueue) {
	if d.waitForThaw(actions) {
		return
	}

	a := actions.queue[0]
	point := crashpoint.Action[a.Verb]
	if d.Machine.crashesAt(point.Before) {
		return
	}
	d.executeAction(actions, a)
	d.Machine.crashesAt(point.After)
}

// executeAction carries out an action of a VM's queue. The function for each verb calls finishAction, at once or later.
// Its dir is nil if the VM has no directory here.
func (d *Daemon) executeAction(actions *actionQueue, a vmm.Action) {
	m := d.Machine
	dir, _ := m.Dirs.Get(a.Instance.UID)
	switch a.Verb {
	case vmm.Stop, vmm.Kill, vmm.Pause, vmm.Resume, vmm.Rebind:
		if err := m.checkInstance(dir, a); err != "" {
			d.finishAction(actions.uid, a.ID, err)
			return
		}
	}

	switch a.Verb {
	case vmm.Start:
		d.buildAndStart(actions, a, dir)
	case vmm.Receive:
		d.startVM(a, dir)
	case vmm.TakeOver:
		d.takeOverVM(a, dir)
	case vmm.Send:
		d.sendVM(a, dir)
	case vmm.CancelMigration:
		d.cancelMigration(a, dir)
	case vmm.Stop:
		m.recordCause(dir, a)
		d.stopVM(a, dir)
	case vmm.Pause, vmm.Resume:
		d.pauseVM(a, dir)
	case vmm.StartContainer, vmm.StopContainer:
		d.sendContainerAction(a, dir)
	case vmm.Switch:
		d.switchVM(a, dir)
	case vmm.Balloon:
		d.balloonVM(a, dir)
	case vmm.Snapshot:
		d.takeSnapshot(actions, a, dir)
	case vmm.Kill:
		m.recordCause(dir, a)
		d.killVM(actions, a, dir)
	case vmm.Rebind:
		d.rebindLease(a, dir)
	case vmm.Remove:
		d.removeVM(a, dir)
	default:
		m.w.FailRun("the adapter knows every verb", "%s: %v", m.Name, a.Verb)
	}
}

// stopVM asks a guest to shut down. The action does not wait for its end.
func (d *Daemon) stopVM(a vmm.Action, dir *Dir) {
	if !d.Machine.checkExit(dir) {
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	Emit(d.Machine.w, StopBegun{d, a})

	switch guest := dir.Guest; {
	case dir.zombie != nil: // the host has not seen yet that the guest has ended by itself
		dir.AskedToStop = dir.zombie.Instance
	case guest == nil:
	case dir.BelongsElsewhere():
		dir.KillProcesses() // the guest must not run, not even to shut down
	case dir.isCutOff:
	default:
		if d.apiHangs(a) {
			return
		}
		guest.pressPowerButton()
	}
	d.finishAction(a.Instance.UID, a.ID, "")
}

// pressPowerButton lets a guest run, so that it can react, and schedules its exit if it does.
func (g *Guest) pressPowerButton() {
	dir := g.Dir
	g.Machine.endSend(dir)
	if g.isStopped() {
		if dir.MayHaveLeft() {
			return
		}
		g.resumeByMonitor()
		g.Machine.NotifyChange(dir)
	}

	if dir.Shim != nil && !g.ignoresShutdown {
		dir.AskedToStop = g.Instance
		g.stopContainers()
		g.exitIn(chance.Uniform(g.Machine.Rand, 50*time.Millisecond, 4*time.Second))
	}
}

// removeVM deletes the directory of a VM that has no process.
func (d *Daemon) removeVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	w := m.w
	uid := a.Instance.UID
	d.releaseVolumes()
	if d.hasEnded() {
		return
	}

	m.checkExit(dir)
	refusal := dir.record().CheckRemovable(a.Instance, dir.traces())
	_, fails := w.DrawFailpoint("RemoveFails", m.Place(), w.Rates.EndFails, 0, 0)
	switch {
	case fails:
		d.finishAction(uid, a.ID, "device or resource busy")
	case dir == nil:
		d.finishAction(uid, a.ID, "")
	case refusal != nil:
		d.finishAction(uid, a.ID, refusal.Error())
	case mutant.On("RemoveLies"):
		d.finishAction(uid, a.ID, "")
	default:
		m.Dirs.Delete(uid)
		Emit(w, DirRemoved{m, dir})
		m.Nix.SetRoots(uid)
		w.TraceText(m, "files of VM "+uid+" are removed")

		d.finishAction(uid, a.ID, m.maybeLoseReply())
		m.NotifyChange(dir)
	}
}

// startVM executes a Start or a Receive up to the spawn of the shim, which then finishes the action: see reportStart.
func (d *Daemon) startVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	uid := a.Instance.UID
	if proceeds, err := d.checkStart(a, dir); !proceeds {
		d.finishAction(uid, a.ID, err)
		return
	}

	if dir == nil {
		dir = newDir(a.Instance) // it exists only once the attempt is recorded
	}

	dir.shares = a.Assignment.GetSpec().AttachedShares()
	if len(dir.shares) > 0 && !m.CanServeShares(dir.shares) {
		d.finishAction(uid, a.ID, "nothing here can share such a folder")
		return
	}
	if path := m.findUnmountedShare(a.Assignment); path != "" {
		d.missing = []string{path}
		d.awaitsMount = true
		d.finishAction(uid, a.ID, "the file system of "+path+" may not be mounted")
		d.missing = nil
		d.awaitsMount = false
		return
	}
	if err := m.providePaths(a.Assignment); err != "" {
		d.finishAction(uid, a.ID, err)
		return
	}

	if missing, err := d.checkVolumes(&a, dir); err != nil {
		d.missing = missing
		d.finishAction(uid, a.ID, err.Error())
		d.missing = nil
		m.NotifyChange(dir)
		return
	}

	if nixBuilt(a.Assignment) && !d.rootBootRunner(dir, a.Assignment) {
		d.finishAction(uid, a.ID, errNoSystem)
		return
	}
	m.Dirs.Set(uid, dir)
	dir.forgetAttempt()
	m.recordAttempt(dir, a)

	// From here on, a failure is the exit of the new attempt.
	reason, err := d.acquireResources(dir, a)
	if d.hasEnded() {
		return
	}
	if err != "" {
		dir.Record.Exit = &vmm.Exit{Code: 1, Reason: reason, Message: err}
		m.saveRecord(dir)
		d.finishAction(uid, a.ID, err)
		return
	}

	d.planTemplateStart(dir, a)
	m.spawnShim(dir, d.PID, a.ID)
	m.NotifyChange(dir)
}

// checkStart reports whether a start goes ahead. If not, err is its result: "" if the instance is alive already.
func (d *Daemon) checkStart(a vmm.Action, dir *Dir) (proceeds bool, err string) {
	m := d.Machine
	isAlive := m.checkExit(dir)
	refusal := dir.record().CheckUnused(a.Instance, dir.traces())
	switch {
	case a.ID < d.queueOf(a.Instance.UID).abandonedBy:
		return false, "the VM has left this host during its start"
	case isAlive && dir.Instance == a.Instance && dir.Shim != nil:
		return false, ""
	case refusal != nil:
		return false, refusal.Error()
	case dir != nil && dir.HasProcess():
		return false, "the shim can't lock the disks"
	case m.IsDiskFull() && !m.hasOwnDisk(a.Assignment):
		return false, "no space left on device"
	case m.failsWithNewKernel("KernelRejected", a):
		return false, "the kernel has an unknown format"
	}
	return true, ""
}

// forgetAttempt clears what the previous attempt has left in the directory.
func (d *Dir) forgetAttempt() {
	// Its shim and its run directory.
	d.state = nil
	d.suspension = shim.Suspension{}
	d.announcedAt = 0
	d.hasStartFile = false
	d.isRecordLost = false
	d.isRunDirLost = false
	d.isCutOff = false

	// How it has begun.
	d.TemplateStart = TemplateStart{}
	d.incomingState = 0
	d.wasReady = false
	d.lastBoot = nil

	// How it has ended.
	d.Exit = nil
	d.Reason = ""
	d.SwitchError = ""
}

// recordAttempt prepares the record of a new attempt, and the request for its shim.
func (m *Machine) recordAttempt(dir *Dir, a vmm.Action) {
	spec := a.Assignment.GetSpec()
	dir.Record = dir.NextAttempt(a, pageDir(a.Host), m.BootID)
	dir.chancesToRun++
	dir.awaitsGuest = a.Verb == vmm.Receive
	dir.Policy = spec.GetRestartPolicy()
	dir.forks = spec.GetProcess() != nil

	dir.nets = a.Assignment.GetInterfaces()
	dir.devices = a.Assignment.GetDevices()
	dir.mounts = a.Assignment.GetVolumes()
	dir.volumes = storage.VolumesOf(a.Assignment)
	dir.spec = spec
	dir.recordBootMemory(a)
	dir.recordPod(a.Assignment)
	dir.recordKernel(a)

	dir.start = &shim.Start{
		Version:  shim.StartVersion,
		Instance: a.Instance,
		Host:     a.Host,
		Page:     dir.Lease.Page,
		Argv:     []string{"/bin/vm"},
	}
	if dir.awaitsGuest && spec.GetHypervisor() != cloudHypervisor {
		dir.start.Argv = append(dir.start.Argv, vmrecord.IncomingFlag)
	}
	m.setFreezer(dir.start, spec)
	if err := dir.start.Validate(); err != nil {
		m.w.FailRun("a start action is valid", "%s: %v: %v", m.Name, a.Instance, err)
	}
}

// acquireResources stores the record of an attempt, and runs the steps of a start that follow.
func (d *Daemon) acquireResources(dir *Dir, a vmm.Action) (reason vocab.VMReason, err string) {
	if err := d.Machine.storeOf(dir)(dir.Record); err != nil {
		return vocab.StartFailed, err.Error()
	}
	if err := d.Machine.claimOldService(a.Assignment); err != "" {
		dir.chancesToRun--
		return vocab.OriginalOn, err
	}
	if err := d.Machine.openPorts(a.Assignment.GetSpec()); err != "" {
		dir.chancesToRun--
		return vocab.PortTaken, err
	}
	if d.Machine.failsWithNewKernel("KernelNotLoaded", a) {
		return vocab.StartFailed, "the hypervisor can't load the kernel"
	}

	openErr := d.openVolumes(dir, a)
	if openErr == nil {
		_ = dir.writeRecord(dir.Record) // with the restore; this write never fails
		return "", ""
	}

	d.releaseVolumes()
	if errors.Is(openErr, replica.ErrShrunk) || errors.Is(openErr, replica.ErrOutdated) {
		return vocab.CopyLost, openErr.Error()
	}
	return vocab.StartFailed, openErr.Error()
}

// checkInstance returns an error text if an action is for another instance than the running one.
func (m *Machine) checkInstance(dir *Dir, a vmm.Action) string {
	if !m.checkExit(dir) || dir.Instance == a.Instance {
		return ""
	}
	return a.Instance.String() + " is not alive here: " + dir.Instance.String() + " is"
}

// pauseVM executes Pause or Resume.
func (d *Daemon) pauseVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	guest := dir.liveGuest(a.Instance)
	if guest == nil {
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}

	if _, fails := m.w.DrawFailpoint("PauseFails", m.Place(), m.w.Rates.PauseFails, 0, 0); fails {
		d.finishAction(a.Instance.UID, a.ID, "the hypervisor refused")
		return
	}
	if d.apiHangs(a) {
		return
	}

	m.endSend(dir)
	var refusal error
	if a.Verb == vmm.Resume {
		refusal = dir.CheckResume()
	} else if dir.BelongsElsewhere() {
		refusal = vmrecord.ErrNotOwner
	}
	if refusal != nil {
		d.finishAction(a.Instance.UID, a.ID, refusal.Error())
		return
	}

	if a.Verb == vmm.Pause {
		guest.Pause()
	} else {
		guest.resumeByMonitor()
	}

	m.w.TraceText(m, fmt.Sprintf("VM %s: %v", a.Instance, a.Verb))
	m.NotifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

// apiHangs reports whether the hypervisor ignores this call. If so, the action times out later.
func (d *Daemon) apiHangs(a vmm.Action) bool {
	w := d.Machine.w
	after, hangs := w.DrawFailpoint("ApiHangs", d.Machine.Place(), w.Rates.APIHangs, time.Second, 20*time.Second)
	if hangs {
		d.scheduleTimeout(a, after)
	}
	return hangs
}

// maybeLoseReply returns an error text if the reply to a completed call is lost, and otherwise "".
func (m *Machine) maybeLoseReply() string {
	if _, lost := m.w.DrawFailpoint("ReplyLost", m.Place(), m.w.Rates.ReplyLost, 0, 0); lost {
		return "no answer: nobody knows whether it was done"
	}
	return ""
}

// killTimeout is how long the real adapter waits for the processes of a killed VM.
const killTimeout = 8 * time.Second

// killVM kills a VM, through its shim if that can respond. observeVM finishes the action when no process is left.
func (d *Daemon) killVM(actions *actionQueue, a vmm.Action, dir *Dir) {
	w := d.Machine.w
	if !d.Machine.checkExit(dir) {
		d.finishAction(actions.uid, a.ID, "")
		return
	}
	if mutant.On("KillLies") && dir.Guest != nil {
		d.finishAction(actions.uid, a.ID, "")
		return
	}

	actions.killing = true
	d.RunLater(int64(killTimeout), func() { d.finishAction(actions.uid, a.ID, "the VM has not ended after SIGKILL") })
	if _, fails := w.DrawFailpoint("KillFails", d.Machine.Place(), w.Rates.EndFails, 0, 0); fails {
		return // for example, the daemon has no file descriptors left
	}

	shimResponds := dir.Shim != nil && !dir.isCutOff && !dir.Shim.Paused && dir.Shim.HasStartedVM()
	if !shimResponds {
		dir.KillProcesses()
		return
	}

	request := shim.Request{
		V:      1,
		ID:     a.ID,
		Type:   shim.MsgKill,
		Signal: sigkill,
	}
	d.nextConn++
	dir.Shim.queueInput(shim.Input{Kind: shim.Asked, Conn: d.nextConn, Request: request})

	// If the shim doesn't respond in time, handleTimeout kills the processes directly.
	d.scheduleTimeout(a, 2*time.Second)
}

// KillProcesses sends SIGKILL to the shim and the guest.
func (d *Dir) KillProcesses() {
	if d.Shim != nil {
		d.Shim.Kill()
	}
	if d.Guest != nil {
		d.Guest.kill()
	}
}

// scheduleTimeout schedules handleTimeout for an action in progress.
func (d *Daemon) scheduleTimeout(a vmm.Action, after time.Duration) {
	d.scheduleAt(d.Machine.w.Now+int64(after), queued{kind: evTimeout, n: a.ID, ref: d.actions[a.Instance.UID]})
}

// handleTimeout fails an action that got no response. For a Kill, it kills the processes directly.
func (d *Daemon) handleTimeout(actions *actionQueue, id uint64) {
	if !actions.isExecuting(id) {
		return
	}

	if actions.killing {
		if dir, ok := d.Machine.Dirs.Get(actions.uid); ok {
			dir.KillProcesses()
		}
		return
	}
	d.finishAction(actions.uid, id, "no answer")
}

// HasStartedVM reports whether a shim supervises a VM that runs or is suspended.
func (s *Shim) HasStartedVM() bool {
	return s.Logic.Phase == shim.Running || s.Logic.Phase == shim.Freezing || s.Logic.Phase == shim.Suspended
}
