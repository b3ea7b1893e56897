package world

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// This file is the adapter that stands in for vmm/runner, and executes each vmm.Action as
// vmm/action.go specifies. The adapter ends with its daemon. Shims and guests keep running, and the
// next daemon finds them in its inventory.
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
}

func (d *Daemon) dispatchAction(a vmm.Action) {
	w := d.Machine.w
	m := d.Machine
	w.trace.AddUint(uint64(a.Verb)<<32 ^ a.ID)
	w.trace.AddString(a.Instance.UID)
	if a.Verb != vmm.Extend && a.Verb != vmm.Prepare && a.Verb != vmm.Keep {
		w.LogEvent(m, a)
	}
	Emit(w, ActionOrdered{d, a})
	if a.Verb == vmm.Extend {
		d.extendedAt = max(d.extendedAt, w.Now+chance.Uniform(m.Rand, 0, 2*time.Millisecond))
		w.push(queued{at: d.extendedAt, kind: evExtend, m: m, owner: d.PID, ref: a})
		return
	}
	if a.Verb == vmm.Knock {
		d.startKnock(a)
		return
	}
	if a.Verb == vmm.Prepare {
		d.setPrebuilds(a)
		return
	}
	if a.Verb == vmm.Keep {
		d.setVolumeOrders(a)
		return
	}
	if a.Verb == vmm.KeepSnapshots {
		d.keepSnapshots(a)
		return
	}
	if a.Verb == vmm.Probe {
		d.startProbe(a)
		return
	}
	if a.Verb == vmm.Abandon {
		d.startAbandon(a)
		return
	}
	if a.Verb == vmm.Build {
		d.startBuild(a)
		return
	}
	if a.Verb == vmm.Kill || a.Verb == vmm.Remove || a.Verb == vmm.Stop {
		d.cancelSaves(a.Instance.UID)
	}
	if a.Verb == vmm.Kill || a.Verb == vmm.Remove {
		d.endBuild(a.Instance.UID, "cancelled")
		d.cancelStart(d.queueOf(a.Instance.UID))
	}
	o := d.queueOf(a.Instance.UID)
	o.queue = append(o.queue, a)
	d.scheduleAction(o)
}

func (d *Daemon) queueOf(uid string) *actionQueue {
	if d.actions[uid] == nil {
		d.actions[uid] = &actionQueue{uid: uid}
	}
	return d.actions[uid]
}

// scheduleAction schedules the oldest action of a VM, unless one is in progress.
func (d *Daemon) scheduleAction(o *actionQueue) {
	if o.busy || len(o.queue) == 0 {
		return
	}
	o.busy = true
	o.begunAt = d.Machine.w.Now
	m := d.Machine
	w := d.Machine.w
	after := chance.Uniform(m.Rand, 100*time.Microsecond, 10*time.Millisecond)
	if o.queue[0].Verb == vmm.Remove {
		slow, _ := w.DrawFailpoint("RemoveSlow", m.Place(), w.Rates.EndFails, time.Second, 10*time.Second)
		after += int64(slow)
	}
	w.push(queued{at: w.Now + after, kind: evAction, m: m, owner: d.PID, ref: o})
}

// finishAction reports the current action of a VM as done, if it has this id, and schedules the next
// one.
func (d *Daemon) finishAction(uid string, id uint64, err string) {
	o := d.actions[uid]
	if o == nil || !o.busy || len(o.queue) == 0 || o.queue[0].ID != id {
		return
	}
	a := o.queue[0]
	o.queue = o.queue[1:]
	o.busy = false
	o.killing = false
	d.reportDone(a, err)
	d.scheduleAction(o)
}

// startBuild begins a Build outside the VM's queue, and cancels the previous one.
func (d *Daemon) startBuild(a vmm.Action) {
	m := d.Machine
	w := d.Machine.w
	if m.crashesAt(crashpoint.Action[vmm.Build].Before) {
		return
	}
	defer m.crashesAt(crashpoint.Action[vmm.Build].After)
	d.endBuild(a.Instance.UID, "a newer one was ordered")
	d.builds[a.Instance.UID] = a
	if nixBuilt(a.Assignment) || isOfflineTarget(a.Assignment) {
		d.ensureBuildDir(a)
	}
	if nixBuilt(a.Assignment) || copiesFromPeer(a.Assignment) {
		after, err := d.drawBuildResult(a.Assignment)
		w.push(queued{at: w.Now + after, kind: evBuilt, m: m, owner: d.PID, ref: buildResult{a, err}})
		return
	}
	after := chance.Uniform(m.Rand, 100*time.Microsecond, time.Second)
	slow, _ := w.DrawFailpoint("BuildSlow", m.Place(), w.Rates.BuildSlow, 0, 40*time.Second)
	w.push(queued{at: w.Now + after + int64(slow), kind: evBuilt, m: m, owner: d.PID, ref: buildResult{a, ""}})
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
func (d *Daemon) finishBuild(b buildResult) {
	a := b.action
	if d.builds[a.Instance.UID].ID != a.ID {
		return
	}
	if err := d.fetchImages(a.Assignment); err != "" {
		d.endBuild(a.Instance.UID, err)
		return
	}
	if b.err != "" {
		Emit(d.Machine.w, BuildFailed{d, a})
	}
	if nixBuilt(a.Assignment) {
		d.finishNixBuild(a, b.err)
		return
	}
	if _, fails := d.Machine.w.DrawFailpoint("BuildFails", d.Machine.Place(), d.Machine.w.Rates.BuildFails, 0, 0); fails {
		d.endBuild(a.Instance.UID, "the build failed: out of luck")
		return
	}
	d.endBuild(a.Instance.UID, d.fillVolumes(a))
}

// runNextAction executes the oldest action of a VM, between its crash points.
func (d *Daemon) runNextAction(o *actionQueue) {
	if d.waitForThaw(o) {
		return
	}

	a := o.queue[0]
	p := crashpoint.Action[a.Verb]
	if d.Machine.crashesAt(p.Before) {
		return
	}
	d.executeAction(o, a)
	d.Machine.crashesAt(p.After)
}

func (d *Daemon) executeAction(o *actionQueue, a vmm.Action) {
	m := d.Machine
	w := d.Machine.w
	dir, _ := m.Dirs.Get(a.Instance.UID)
	switch a.Verb {
	case vmm.Stop, vmm.Kill, vmm.Pause, vmm.Resume:
		if why := dir.checkInstance(a); why != "" {
			d.finishAction(o.uid, a.ID, why)
			return
		}
	}
	if a.Verb == vmm.Stop || a.Verb == vmm.Kill {
		dir.recordShutdown(a)
	}
	switch a.Verb {
	case vmm.Start:
		d.buildAndStart(o, a, dir)
	case vmm.Receive:
		d.startVM(a, dir)
	case vmm.TakeOver:
		d.takeOverVM(a, dir)
	case vmm.Send:
		d.sendVM(a, dir)
	case vmm.Unsend:
		d.unsendVM(a, dir)
	case vmm.Stop:
		if dir != nil && dir.HasProcess() {
			Emit(m.w, StopBegun{d, a})
		}
		if dir != nil && dir.Guest != nil && (dir.HandedOver != 0 || dir.Guest.Incoming != 0) {
			dir.KillProcesses() // the guest must not run, not even to shut down
			d.finishAction(o.uid, a.ID, "")
			return
		}
		if dir != nil && dir.Guest != nil && d.apiHangs(a) {
			return
		}
		if dir != nil {
			dir.endSend()
		}
		if dir != nil && dir.Guest != nil && dir.Guest.Paused {
			dir.Guest.Resume()
			m.NotifyChange(dir)
		}
		if dir != nil && dir.zombie != nil { // the host can't know yet that the guest has ended by itself
			dir.AskedToStop = dir.zombie.Instance
		}
		if dir != nil && dir.Guest != nil && dir.Shim != nil && !dir.Guest.ignoresShutdown {
			dir.AskedToStop = dir.Guest.Instance
			dir.Guest.stopContainers()
			dir.Guest.exitIn(chance.Uniform(m.Rand, 50*time.Millisecond, 4*time.Second))
		}
		d.finishAction(o.uid, a.ID, "")
	case vmm.Pause, vmm.Resume:
		d.pauseVM(a, dir)
	case vmm.StartContainer, vmm.StopContainer:
		d.orderContainer(a, dir)
	case vmm.Balloon:
		d.balloonVM(a, dir)
	case vmm.Snapshot:
		d.takeSnapshot(o, a, dir)
	case vmm.Kill:
		d.killVM(o, a, dir)
	case vmm.Rebind:
		d.rebindLease(a, dir)
	case vmm.Remove:
		switch _, fails := w.DrawFailpoint("RemoveFails", m.Place(), w.Rates.EndFails, 0, 0); {
		case fails:
			d.finishAction(o.uid, a.ID, "device or resource busy")
		case dir == nil:
			d.finishAction(o.uid, a.ID, "")
		case dir.HasProcess():
			d.finishAction(o.uid, a.ID, "something of the VM is alive")
		case !dir.hasIncarnation(a.Instance):
			d.finishAction(o.uid, a.ID, "what is here is "+dir.start.Instance.String())
		case mutant.On("RemoveLies"):
			d.finishAction(o.uid, a.ID, "")
		default:
			m.Dirs.Delete(o.uid)
			Emit(w, DirRemoved{m, dir})
			m.Nix.SetRoots(o.uid)
			w.TraceText(m, "files of VM "+o.uid+" are removed")
			d.finishAction(o.uid, a.ID, m.maybeLoseReply())
			m.NotifyChange(dir)
		}
	default:
		w.FailRun("the adapter knows every verb", "%s: %v", m.Name, a.Verb)
	}
}

func (d *Daemon) startVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	if a.ID < d.queueOf(a.Instance.UID).abandonedBy {
		d.finishAction(a.Instance.UID, a.ID, "the VM has left this host during its start")
		return
	}
	if dir != nil && dir.HasProcess() {
		err := ""
		if dir.start.Instance != a.Instance || dir.Shim == nil {
			err = "something of instance " + dir.start.Instance.String() + " is alive"
		}
		d.finishAction(a.Instance.UID, a.ID, err)
		return
	}
	if dir != nil && !dir.hasIncarnation(a.Instance) {
		d.finishAction(a.Instance.UID, a.ID, "the files of "+dir.start.Instance.String()+" must be removed first")
		return
	}
	if m.DiskNearlyFull && !m.hasOwnDisk(a.Assignment) {
		d.finishAction(a.Instance.UID, a.ID, "no space left on device")
		return
	}
	if dir == nil {
		dir = newDir(a.Instance)
		dir.Incoming = a.Verb == vmm.Receive // the real record has it from the start
		m.Dirs.Set(dir.UID, dir)
	}
	dir.shares = a.Assignment.GetSpec().AttachedShares()
	if len(dir.shares) > 0 && !m.CanServeShares(dir.shares) {
		d.finishAction(a.Instance.UID, a.ID, "nothing here can share such a folder")
		return
	}
	m.skipFinishedRestore(&a, dir)
	if a.Restore == nil && d.failForMissingDisks(a, dir) {
		return
	}
	if nixBuilt(a.Assignment) {
		d.rootBootRunner(dir, a.Assignment)
	}
	dir.Lease = leaseOf(a)
	dir.nextLease = nil
	dir.pendingMs = 0
	dir.Exit = nil
	dir.state = nil
	dir.suspension = shim.Suspension{}
	dir.announcedAt = 0
	dir.Reason = ""
	dir.RunGeneration = a.Assignment.GetRunGeneration()
	dir.Policy = a.Assignment.GetSpec().GetRestartPolicy()
	dir.bootID = m.BootID
	dir.StopGraceMs = a.Assignment.GetSpec().StopGraceMs()
	dir.shutdown = false
	dir.Restarts = a.Restarts
	dir.nets = a.Assignment.GetInterfaces()
	dir.devices = a.Assignment.GetDevices()
	dir.Incoming = a.Verb == vmm.Receive
	dir.incomingState = 0
	dir.HandedOver = 0
	dir.mounts = a.Assignment.GetVolumes()
	dir.startFailure = nil
	dir.lastBoot = nil
	dir.TemplateStart = TemplateStart{}
	dir.recordBootMemory(a)
	dir.recordPod(a.Assignment)
	dir.SpecGeneration = a.Assignment.GetSpecGeneration()
	dir.forks = a.Assignment.GetSpec().GetProcess() != nil
	dir.start = &shim.Start{
		Version: shim.StartVersion, Instance: a.Instance, Host: a.Host, Page: dir.Lease.Page, Argv: []string{"/bin/vm"},
	}
	m.setFreezer(dir.start, a.Assignment.GetSpec())
	if err := dir.start.Validate(); err != nil {
		m.w.FailRun("an order to start is valid", "%s: %v: %v", m.Name, a.Instance, err)
	}
	if reason, err := d.acquireResources(dir, a); err != "" {
		dir.startFailure = &vmm.Exit{Code: 1, Reason: reason, Message: err}
		d.finishAction(a.Instance.UID, a.ID, err)
		return
	}
	d.planTemplateStart(dir, a)
	m.spawnShim(dir, d.PID, a.ID)
	m.NotifyChange(dir)
}

// failForMissingDisks fails a Start before its attempt is recorded, and returns true, if an own disk has vanished.
func (d *Daemon) failForMissingDisks(a vmm.Action, dir *Dir) bool {
	d.missing = d.findMissingDisks(a.Assignment)
	if len(d.missing) == 0 {
		return false
	}

	d.ReportVolumes()
	d.finishAction(a.Instance.UID, a.ID, "a disk of the VM is missing")
	d.missing = nil
	d.Machine.NotifyChange(dir)
	return true
}

// acquireResources runs the steps of a start that follow the record of the attempt.
func (d *Daemon) acquireResources(dir *Dir, a vmm.Action) (reason vocab.VMReason, err string) {
	if err := d.Machine.openPorts(a.Assignment.GetSpec()); err != "" {
		return vocab.PortTaken, err
	}
	if err := d.restoreDisks(dir, a); err != "" {
		return vocab.StartFailed, err
	}
	if err := d.mountVolumes(dir); err != "" {
		d.Machine.undoRestore(dir)
		return vocab.StartFailed, err
	}

	if a.Restore != nil && !a.Restore.Memory { // the guest boots from the restored disks at once
		dir.commitRestore(d.Machine.w, d.Machine)
	}
	return "", ""
}

// checkInstance returns an error text if an action is for another instance than the running one.
func (d *Dir) checkInstance(a vmm.Action) string {
	if d == nil || !d.HasProcess() || d.start.Instance == a.Instance {
		return ""
	}
	return a.Instance.String() + " is not alive here: " + d.start.Instance.String() + " is"
}

// pauseVM executes Pause or Resume.
func (d *Daemon) pauseVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	if dir == nil || dir.Guest == nil || dir.Guest.Dying || dir.Guest.Instance != a.Instance {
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
	if dir.HandedOver != 0 && mutant.On("HandedOverContinues") {
		dir.HandedOver = 0
		dir.Guest.resumeHalted()
		m.NotifyChange(dir)
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	if dir.HandedOver != 0 || dir.Guest.Incoming != 0 {
		d.finishAction(a.Instance.UID, a.ID, "the VM has no right to run here")
		return
	}
	dir.endSend()
	if g := dir.Guest; a.Verb == vmm.Pause {
		g.Pause()
	} else {
		g.Resume()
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
		w.push(queued{at: w.Now + int64(after), kind: evTimeout, m: d.Machine, owner: d.PID, n: a.ID, ref: d.actions[a.Instance.UID]})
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

func (d *Daemon) killVM(o *actionQueue, a vmm.Action, dir *Dir) {
	if dir == nil || !dir.HasProcess() {
		d.finishAction(o.uid, a.ID, "")
		return
	}
	if mutant.On("KillLies") && dir.Guest != nil {
		d.finishAction(o.uid, a.ID, "")
		return
	}
	o.killing = true
	d.RunLater(int64(killTimeout), func() { d.finishAction(o.uid, a.ID, "the VM has not ended after SIGKILL") })
	if _, fails := d.Machine.w.DrawFailpoint("KillFails", d.Machine.Place(), d.Machine.w.Rates.EndFails, 0, 0); fails {
		return // for example, the daemon has no file descriptors left
	}
	s := dir.Shim
	if s != nil && !s.Paused && s.HasStartedVM() {
		d.nextConn++
		s.queueInput(shim.Input{Kind: shim.Asked, Conn: d.nextConn, Request: shim.Request{
			V: 1, ID: a.ID, Type: shim.MsgKill, Signal: 9,
		}})
		// If the shim doesn't respond in time, handleTimeout kills the processes directly.
		d.Machine.w.push(queued{at: d.Machine.w.Now + int64(2*time.Second), kind: evTimeout, m: d.Machine, owner: d.PID, n: a.ID, ref: o})
		return
	}
	dir.KillProcesses()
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

// handleTimeout fails an action that got no response. For a Kill, it kills the processes directly.
func (d *Daemon) handleTimeout(o *actionQueue, id uint64) {
	if !o.busy || len(o.queue) == 0 || o.queue[0].ID != id {
		return
	}
	if o.killing {
		if dir, ok := d.Machine.Dirs.Get(o.uid); ok {
			dir.KillProcesses()
		}
		return
	}
	d.finishAction(o.uid, id, "no answer")
}

// HasStartedVM reports whether a shim supervises a VM that runs or is suspended.
func (s *Shim) HasStartedVM() bool {
	return s.Logic.Phase == shim.Running || s.Logic.Phase == shim.Freezing || s.Logic.Phase == shim.Suspended
}
