package sim

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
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

// orders is the queue of actions for one VM.
type orders struct {
	uid   string
	queue []vmm.Action
	busy  bool
	// killing is set while a Kill waits for the VM's processes to exit.
	killing bool
	// building is the id of a Start that waits for Nix, or 0.
	building uint64
}

// shimWait is an open request to a shim.
type shimWait struct {
	uid     string
	order   vmm.Action
	shim    uint64
	request string
	next    bound  // of a Rebind
	refusal string // the error of the Rebind that this Status follows
}

func (d *Daemon) dispatchAction(a vmm.Action) {
	w, m := d.m.w, d.m
	w.trace.foldUint(uint64(a.Verb)<<32 ^ a.ID)
	w.trace.foldString(a.Instance.UID)
	if a.Verb != vmm.Extend && a.Verb != vmm.Prepare && a.Verb != vmm.Keep {
		w.logEvent(m, a)
	}
	Emit(w, ActionOrdered{d, a})
	if a.Verb == vmm.Extend {
		d.extendedAt = max(d.extendedAt, w.now+uniformDelay(m.rand, 0, 2*time.Millisecond))
		w.push(event{at: d.extendedAt, kind: evExtend, m: m, life: d.life, ref: a})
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
	if a.Verb == vmm.Build {
		d.startBuild(a)
		return
	}
	if a.Verb == vmm.Kill || a.Verb == vmm.Remove || a.Verb == vmm.Stop {
		d.cancelSaves(a.Instance.UID)
	}
	if a.Verb == vmm.Kill || a.Verb == vmm.Remove {
		d.endBuild(a.Instance.UID, "cancelled")
		d.cancelStart(d.ordersOf(a.Instance.UID))
	}
	o := d.ordersOf(a.Instance.UID)
	o.queue = append(o.queue, a)
	d.scheduleAction(o)
}

func (d *Daemon) ordersOf(uid string) *orders {
	if d.work[uid] == nil {
		d.work[uid] = &orders{uid: uid}
	}
	return d.work[uid]
}

// scheduleAction schedules the oldest action of a VM, unless one is in progress.
func (d *Daemon) scheduleAction(o *orders) {
	if o.busy || len(o.queue) == 0 {
		return
	}
	o.busy = true
	m, w := d.m, d.m.w
	after := uniformDelay(m.rand, 100*time.Microsecond, 10*time.Millisecond)
	if o.queue[0].Verb == vmm.Remove {
		slow, _ := w.drawMishap("RemoveSlow", m.asPlace(), w.mix.EndFails, time.Second, 10*time.Second)
		after += int64(slow)
	}
	w.push(event{at: w.now + after, kind: evAction, m: m, life: d.life, ref: o})
}

// finishAction reports the current action of a VM as done, if it has this id, and schedules the next
// one.
func (d *Daemon) finishAction(uid string, id uint64, err string) {
	o := d.work[uid]
	if o == nil || !o.busy || len(o.queue) == 0 || o.queue[0].ID != id {
		return
	}
	a := o.queue[0]
	o.queue, o.busy, o.killing = o.queue[1:], false, false
	d.reportDone(a, err)
	d.scheduleAction(o)
}

// startBuild begins a Build outside the VM's queue, and cancels the previous one.
func (d *Daemon) startBuild(a vmm.Action) {
	m, w := d.m, d.m.w
	if m.crashesAt(actPoints[vmm.Build].before) {
		return
	}
	defer m.crashesAt(actPoints[vmm.Build].after)
	d.endBuild(a.Instance.UID, "a newer one was ordered")
	d.builds[a.Instance.UID] = a
	if nixBuilt(a.Assignment) {
		d.ensureBuildDir(a)
		after, err := d.drawBuildResult(a.Assignment)
		w.push(event{at: w.now + after, kind: evBuilt, m: m, life: d.life, ref: built{a, err}})
		return
	}
	after := uniformDelay(m.rand, 100*time.Microsecond, time.Second)
	slow, _ := w.drawMishap("BuildSlow", m.asPlace(), w.mix.BuildSlow, 0, 40*time.Second)
	w.push(event{at: w.now + after + int64(slow), kind: evBuilt, m: m, life: d.life, ref: built{a, ""}})
}

// probe is a Probe under way, and when it was ordered.
type probe struct {
	order vmm.Action
	at    int64
	fails bool
}

func (d *Daemon) startProbe(a vmm.Action) {
	m, w := d.m, d.m.w
	timeout := time.Duration(a.Health.GetTimeoutMs()) * time.Millisecond
	after := uniformDelay(m.rand, 100*time.Microsecond, timeout/2)
	dir, ok := m.dirs.Get(a.Instance.UID)
	fails := !ok || dir.guest == nil || dir.guest.unhealthy || dir.guest.illUntil > w.now || dir.guest.flaky && dir.guest.failedProbes == 0
	if fails {
		after = int64(timeout)
	}
	w.push(event{at: w.now + after, kind: evProbed, m: m, life: d.life, ref: probe{a, w.now, fails}})
}

// finishProbe reports the result of a health probe. The adapter detects a short pause of its own
// process, and reports Unknown. A longer pause goes unnoticed, like a suspend that stops the clock
// of its timers.
func (d *Daemon) finishProbe(p probe) {
	m, w := d.m, d.m.w
	timeout := int64(p.order.Health.GetTimeoutMs()) * int64(time.Millisecond)
	late := w.now - p.at - timeout
	done := vmm.Done{Action: p.order.ID, UID: p.order.Instance.UID}
	dir, ok := m.dirs.Get(p.order.Instance.UID)
	switch {
	case ok && dir.guest != nil && (d.freezing[dir.uid] != nil || dir.guest.bootSaveEnd > p.at):
		done.Err, done.Unknown = "no answer in time", true
	case late > 0:
		done.Err, done.Unknown = "no answer in time", late <= int64(time.Second)*5/4 // on the fastest clock
	case p.fails || !ok || dir.guest == nil || dir.guest.unhealthy || dir.guest.paused:
		done.Err = "no answer in time"
	}
	if ok && dir.guest != nil {
		dir.guest.countProbe(p.order.Health, done)
	}
	d.sendObservation(core.Observed{Done: []vmm.Done{done}})
}

// built is a Build with the error that Nix will return, if any.
type built struct {
	order vmm.Action
	err   string
}

func (d *Daemon) endBuild(uid, err string) {
	if a, ok := d.builds[uid]; ok {
		delete(d.builds, uid)
		d.reportDone(a, err)
	}
}

// finishBuild completes a Build, unless it was cancelled.
func (d *Daemon) finishBuild(b built) {
	a := b.order
	if d.builds[a.Instance.UID].ID != a.ID {
		return
	}
	if err := d.fetchImages(a.Assignment); err != "" {
		d.endBuild(a.Instance.UID, err)
		return
	}
	if b.err != "" {
		Emit(d.m.w, BuildFailed{d, a})
	}
	if nixBuilt(a.Assignment) {
		d.finishNixBuild(a, b.err)
		return
	}
	err := ""
	if _, fails := d.m.w.drawMishap("BuildFails", d.m.asPlace(), d.m.w.mix.BuildFails, 0, 0); fails {
		err = "the build failed: out of luck"
	}
	d.endBuild(a.Instance.UID, err)
}

// runNextAction executes the oldest action of a VM, between its crash points.
func (d *Daemon) runNextAction(o *orders) {
	a := o.queue[0]
	p := actPoints[a.Verb]
	if d.m.crashesAt(p.before) {
		return
	}
	d.executeAction(o, a)
	d.m.crashesAt(p.after)
}

func (d *Daemon) executeAction(o *orders, a vmm.Action) {
	m, w := d.m, d.m.w
	dir, _ := m.dirs.Get(a.Instance.UID)
	switch a.Verb {
	case vmm.Stop, vmm.Kill, vmm.Pause, vmm.Resume:
		if why := dir.checkInstance(a); why != "" {
			d.finishAction(o.uid, a.ID, why)
			return
		}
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
		if dir != nil && dir.guest != nil && (dir.handedOver != 0 || dir.guest.incoming != 0) {
			dir.killProcesses() // the guest must not run, not even to shut down
			d.finishAction(o.uid, a.ID, "")
			return
		}
		if dir != nil && dir.guest != nil && d.apiHangs(a) {
			return
		}
		if dir != nil {
			dir.endSend()
		}
		if dir != nil && dir.guest != nil && dir.guest.paused {
			dir.guest.resume()
			m.notifyChange(dir)
		}
		if dir != nil && dir.guest != nil && dir.shim != nil && !dir.guest.ignoresShutdown {
			dir.askedToStop = dir.guest.instance
			dir.guest.exitIn(uniformDelay(m.rand, 50*time.Millisecond, 4*time.Second))
		}
		d.finishAction(o.uid, a.ID, "")
	case vmm.Pause, vmm.Resume:
		d.pauseVM(a, dir)
	case vmm.Balloon:
		d.balloonVM(a, dir)
	case vmm.Snapshot:
		d.takeSnapshot(o, a, dir)
	case vmm.Kill:
		d.killVM(o, a, dir)
	case vmm.Rebind:
		d.rebindLease(a, dir)
	case vmm.Remove:
		switch _, fails := w.drawMishap("RemoveFails", m.asPlace(), w.mix.EndFails, 0, 0); {
		case fails:
			d.finishAction(o.uid, a.ID, "device or resource busy")
		case dir == nil:
			d.finishAction(o.uid, a.ID, "")
		case dir.hasProcess():
			d.finishAction(o.uid, a.ID, "something of the VM is alive")
		case !dir.hasIncarnation(a.Instance):
			d.finishAction(o.uid, a.ID, "what is here is "+dir.start.Instance.String())
		case mutant.On("RemoveLies"):
			d.finishAction(o.uid, a.ID, "")
		default:
			m.disposeDisks(dir, a.Disposal)
			m.dirs.Delete(o.uid)
			delete(m.savedBoots, o.uid)
			m.nix.setRoots(o.uid)
			w.traceText(m, "files of VM "+o.uid+" are removed")
			d.finishAction(o.uid, a.ID, m.maybeLoseReply())
			m.notifyChange(dir)
		}
	default:
		w.failRun("the adapter knows every verb", "%s: %v", m.Name, a.Verb)
	}
}

func (d *Daemon) startVM(a vmm.Action, dir *vmDir) {
	m := d.m
	if dir != nil && dir.hasProcess() {
		err := ""
		if dir.start.Instance != a.Instance || dir.shim == nil {
			err = "something of instance " + dir.start.Instance.String() + " is alive"
		}
		d.finishAction(a.Instance.UID, a.ID, err)
		return
	}
	if dir != nil && !dir.ownedBy(a) {
		d.finishAction(a.Instance.UID, a.ID, "the files of "+dir.start.Instance.String()+" must be removed first")
		return
	}
	if m.diskNearlyFull && (dir == nil || len(dir.disks) == 0) {
		d.finishAction(a.Instance.UID, a.ID, "no space left on device")
		return
	}
	if dir == nil {
		dir = newDir(a.Instance)
		dir.incoming = a.Verb == vmm.Receive // the real record has it from the start
		m.dirs.Set(dir.uid, dir)
	}
	if dir.shares = a.Assignment.GetSpec().GetShares(); len(dir.shares) > 0 && !m.canServeShares(dir.shares) {
		d.finishAction(a.Instance.UID, a.ID, "nothing here can share such a folder")
		return
	}
	if missing := m.prepareDisks(dir, a.Assignment); len(missing) > 0 {
		d.missing = missing
		d.finishAction(a.Instance.UID, a.ID, "a disk of the VM is missing")
		d.missing = nil
		m.notifyChange(dir)
		return
	}
	if nixBuilt(a.Assignment) {
		d.rootBootRunner(dir, a.Assignment)
	}
	dir.bound, dir.nextBound, dir.pendingMs = boundBy(a), nil, 0
	dir.exit, dir.state, dir.reason, dir.runGeneration = nil, nil, "", a.Assignment.GetRunGeneration()
	dir.policy, dir.bootID = a.Assignment.GetSpec().GetRestart(), m.bootID
	dir.nets, dir.devices = a.Assignment.GetInterfaces(), a.Assignment.GetDevices()
	dir.incoming, dir.incomingState, dir.handedOver = a.Verb == vmm.Receive, 0, 0
	dir.mounts, dir.startFailure, dir.warm = a.Assignment.GetVolumes(), nil, warmStart{}
	dir.recordBootMemory(a)
	dir.specGeneration, dir.forks = a.Assignment.GetSpecGeneration(), a.Assignment.GetSpec().GetProcess() != nil
	dir.start = &shim.Start{
		Version: shim.StartVersion, Instance: a.Instance, Host: a.Host, Page: dir.bound.page, Argv: []string{"/bin/vm"},
	}
	if err := dir.start.Validate(); err != nil {
		m.w.failRun("an order to start is valid", "%s: %v: %v", m.Name, a.Instance, err)
	}
	if reason, err := d.acquireResources(dir, a); err != "" {
		dir.startFailure = &vmm.Exit{Code: 1, Reason: reason, Message: err}
		d.finishAction(a.Instance.UID, a.ID, err)
		return
	}
	d.planWarmStart(dir, a)
	m.spawnShim(dir, d.life, a.ID)
	m.notifyChange(dir)
}

// acquireResources runs the steps of a start that follow the record of the attempt.
func (d *Daemon) acquireResources(dir *vmDir, a vmm.Action) (reason, err string) {
	if err := d.m.openPorts(a.Assignment.GetSpec()); err != "" {
		return portTaken, err
	}
	if err = d.mountVolumes(a.Assignment); err == "" {
		err = d.restoreDisks(dir, a)
	}
	return "StartFailed", err
}

// ownedBy reports whether the files of a directory are those of an order's instance: of the same
// placement, or of an earlier one that its assignment continues.
func (d *vmDir) ownedBy(a vmm.Action) bool {
	c := a.Assignment.GetContinues()
	return d.hasIncarnation(a.Instance) || c != nil && d.hasIncarnation(shim.Instance{Generation: c.Generation, Index: c.Index})
}

// checkInstance returns an error text if an action is for another instance than the running one.
func (d *vmDir) checkInstance(a vmm.Action) string {
	if d == nil || !d.hasProcess() || d.start.Instance == a.Instance {
		return ""
	}
	return a.Instance.String() + " is not alive here: " + d.start.Instance.String() + " is"
}

// bound is the lease that limits how long an instance may run.
type bound struct {
	class logv1.LeaseClass
	ms    uint32
	epoch uint64
	page  string
}

// boundBy returns the lease that an action's assignment requires.
func boundBy(a vmm.Action) bound {
	as := a.Assignment
	if as.GetLease() <= logv1.LeaseClass_LEASE_CLASS_NONE {
		return bound{class: logv1.LeaseClass_LEASE_CLASS_NONE}
	}
	return bound{as.GetLease(), as.GetLeaseMs(), a.Host.Epoch, pagePath(a.Host, as.GetLeaseMs())}
}

func pagePath(h shim.Host, ms uint32) string {
	return "/run/blixard/" + h.ID + "/" + shim.PageName(shim.Page{Host: h, Lease: uint64(ms) * 1e6})
}

// pauseVM executes Pause or Resume.
func (d *Daemon) pauseVM(a vmm.Action, dir *vmDir) {
	m := d.m
	if dir == nil || dir.guest == nil || dir.guest.dying || dir.guest.instance != a.Instance {
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	if _, fails := m.w.drawMishap("PauseFails", m.asPlace(), m.w.mix.PauseFails, 0, 0); fails {
		d.finishAction(a.Instance.UID, a.ID, "the hypervisor refused")
		return
	}
	if d.apiHangs(a) {
		return
	}
	if dir.handedOver != 0 && mutant.On("HandedOverGoesOn") {
		dir.handedOver = 0
		dir.guest.resumeHalted()
		m.notifyChange(dir)
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	if dir.handedOver != 0 || dir.guest.incoming != 0 {
		d.finishAction(a.Instance.UID, a.ID, "it has no right to run here")
		return
	}
	dir.endSend()
	if g := dir.guest; a.Verb == vmm.Pause {
		g.pause()
	} else {
		g.resume()
	}
	m.w.traceText(m, fmt.Sprintf("VM %s: %v", a.Instance, a.Verb))
	m.notifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

// apiHangs reports whether the hypervisor ignores this call. If so, the action times out later.
func (d *Daemon) apiHangs(a vmm.Action) bool {
	w := d.m.w
	after, hangs := w.drawMishap("ApiHangs", d.m.asPlace(), w.mix.ApiHangs, time.Second, 20*time.Second)
	if hangs && !mutant.On("AwaitedForever") {
		w.push(event{at: w.now + int64(after), kind: evSilent, m: d.m, life: d.life, n: a.ID, ref: d.work[a.Instance.UID]})
	}
	return hangs
}

// maybeLoseReply returns an error text if the reply to a completed call is lost, and otherwise "".
func (m *Machine) maybeLoseReply() string {
	if _, lost := m.w.drawMishap("ReplyLost", m.asPlace(), m.w.mix.ReplyLost, 0, 0); lost {
		return "no answer: nobody knows whether it was done"
	}
	return ""
}

// killTimeout is how long the real adapter waits for the processes of a killed VM.
const killTimeout = 8 * time.Second

func (d *Daemon) killVM(o *orders, a vmm.Action, dir *vmDir) {
	if dir == nil || !dir.hasProcess() {
		d.finishAction(o.uid, a.ID, "")
		return
	}
	if mutant.On("KillLies") && dir.guest != nil {
		d.finishAction(o.uid, a.ID, "")
		return
	}
	o.killing = true
	d.runLater(int64(killTimeout), func() { d.finishAction(o.uid, a.ID, "it has not ended after SIGKILL") })
	if _, fails := d.m.w.drawMishap("KillFails", d.m.asPlace(), d.m.w.mix.EndFails, 0, 0); fails {
		return // for example, the daemon has no file descriptors left
	}
	s := dir.shim
	if s != nil && !s.paused && s.machine.Phase == shim.Running {
		d.nextConn++
		s.queueInput(shim.Input{Kind: shim.Asked, Conn: d.nextConn, Request: shim.Request{
			V: 1, ID: a.ID, Type: shim.MsgKill, Signal: 9,
		}})
		// If the shim doesn't respond in time, handleTimeout kills the processes directly.
		d.m.w.push(event{at: d.m.w.now + int64(2*time.Second), kind: evSilent, m: d.m, life: d.life, n: a.ID, ref: o})
		return
	}
	dir.killProcesses()
}

// killProcesses sends SIGKILL to the shim and the guest.
func (d *vmDir) killProcesses() {
	if d.shim != nil {
		d.shim.kill()
	}
	if d.guest != nil {
		d.guest.kill()
	}
}

// looserLease returns the less strict of an instance's current and requested leases.
func (d *vmDir) looserLease() bound {
	if d.nextBound != nil && d.nextBound.class < d.bound.class {
		return *d.nextBound
	}
	return d.bound
}

// rebindLease asks the shim to switch to another lease page. Until the shim responds, either lease
// may be in effect. This holds even if the daemon is killed, because the shim still reads its
// socket.
func (d *Daemon) rebindLease(a vmm.Action, dir *vmDir) {
	switch {
	case dir == nil || dir.shim == nil:
		d.finishAction(a.Instance.UID, a.ID, "no shim to rebind")
		return
	case dir.start.Instance != a.Instance:
		d.finishAction(a.Instance.UID, a.ID, "another instance is alive: "+dir.start.Instance.String())
		return
	}
	next := boundBy(a)
	if dir.nextBound == nil || next.class <= dir.nextBound.class {
		dir.nextBound = &next
	}
	dir.pendingMs = max(dir.pendingMs, next.ms)
	d.askShim(dir, a, next, shim.Request{Type: shim.MsgRebind, Page: next.page})
	d.m.w.push(event{
		at: d.m.w.now + int64(3*time.Second), kind: evSilent, m: d.m, life: d.life, n: a.ID, ref: d.work[a.Instance.UID],
	})
}

// askShim sends a request to a shim on behalf of an action.
func (d *Daemon) askShim(dir *vmDir, a vmm.Action, next bound, r shim.Request) {
	d.nextConn++
	d.conns[d.nextConn] = &shimWait{uid: dir.uid, order: a, shim: dir.shim.life, next: next, request: r.Type}
	r.V, r.ID = 1, a.ID
	dir.shim.queueInput(shim.Input{Kind: shim.Asked, Conn: d.nextConn, Request: r})
}

// shimReply handles a shim's response, if the daemon that asked is still running.
func (m *Machine) shimReply(s *shimProc, out shim.Output) {
	d := m.daemon
	if d == nil {
		return
	}
	q := d.conns[out.Conn]
	if q == nil || q.shim != s.life || q.order.ID != out.ID {
		return
	}
	delete(d.conns, out.Conn)
	dir, o := s.dir, d.work[q.uid]
	if o == nil || !o.busy || len(o.queue) == 0 || o.queue[0].ID != out.ID {
		return // the action has timed out
	}
	m.notifyChange(dir)
	switch {
	case q.request == shim.MsgStatus:
		dir.resolveLease(s.machine.State())
		dir.nextBound, dir.pendingMs = nil, 0
		d.finishAction(q.uid, out.ID, q.refusal)
	case out.Error == "":
		dir.bound, dir.nextBound, dir.pendingMs = q.next, nil, 0
		d.finishAction(q.uid, out.ID, "")
	case strings.HasPrefix(out.Error, shim.ErrorPhase):
		d.finishAction(q.uid, out.ID, out.Error)
	default:
		// A shim handles requests in order, so its status shows the result of all earlier ones.
		d.askShim(dir, q.order, q.next, shim.Request{Type: shim.MsgStatus})
		d.conns[d.nextConn].refusal = out.Error
	}
}

// resolveLease records the lease that the shim reports as being in effect.
func (d *vmDir) resolveLease(st shim.State) {
	if d.nextBound != nil && d.nextBound.page == st.Page {
		d.bound, d.nextBound = *d.nextBound, nil
	}
	if d.bound.page == st.Page {
		return
	}
	// The page is unknown, so assume the least strict class.
	d.bound = bound{class: logv1.LeaseClass_LEASE_CLASS_NONE}
	if st.Page != "" {
		d.bound = bound{logv1.LeaseClass_LEASE_CLASS_LONG, pageMs(st.Page), st.Host.Epoch, st.Page}
	}
}

func pageMs(path string) uint32 {
	name := strings.TrimSuffix(path, "ns.lease")
	ns, err := strconv.ParseUint(name[strings.LastIndexByte(name, '-')+1:], 10, 64)
	if err != nil {
		panic("sim: a page's name: " + path)
	}
	return uint32(ns / 1e6)
}

// handleTimeout fails an action that got no response. For a Kill, it kills the processes directly.
func (d *Daemon) handleTimeout(o *orders, id uint64) {
	if !o.busy || len(o.queue) == 0 || o.queue[0].ID != id {
		return
	}
	if o.killing {
		if dir, ok := d.m.dirs.Get(o.uid); ok {
			dir.killProcesses()
		}
		return
	}
	d.finishAction(o.uid, id, "no answer")
}

// extendLeases writes the lease pages. As in lease.Page, a deadline that has passed is never
// extended.
func (d *Daemon) extendLeases(a vmm.Action) {
	if d.m.crashesAt(pointExtend.before) {
		return
	}
	defer d.m.crashesAt(pointExtend.after)
	m, now := d.m, uint64(d.m.bootTime())
	for _, ms := range a.Unused {
		Emit(m.w, PageDeleting{m, pagePath(a.Host, ms)})
		delete(m.pages, pagePath(a.Host, ms))
	}
	for _, l := range a.Leases {
		path := pagePath(a.Host, l.Length)
		p := m.pages[path]
		if p == nil {
			p = &shim.Page{Host: a.Host, Lease: uint64(l.Length) * 1e6, Deadline: uint64(l.Deadline)}
			m.pages[path] = p
			Emit(m.w, PageWritten{m, p, 0})
			continue
		}
		if now >= p.Deadline && !mutant.On("ReviveLease") {
			m.w.countEvent("LapsedExtend")
			d.sendObservation(core.Observed{Lapsed: a.Host.Epoch})
			continue
		}
		old := p.Deadline
		p.Deadline = max(old, uint64(l.Deadline))
		Emit(m.w, PageWritten{m, p, old})
	}
}

// notifyChange makes a running daemon inspect a VM's directory soon.
func (m *Machine) notifyChange(dir *vmDir) {
	d := m.daemon
	if d == nil {
		return
	}
	after := uniformDelay(m.rand, 100*time.Microsecond, 5*time.Millisecond)
	m.w.push(event{at: m.w.now + after, kind: evObserve, m: m, life: d.life, ref: dir})
}

// observeVM reports the current state of a VM to the node.
func (d *Daemon) observeVM(dir *vmDir) {
	if mutant.On("StaleView") { // delay the report, so that newer ones can overtake it
		in := core.Observed{Reports: []vmm.Report{d.m.buildReport(dir)}}
		d.m.w.push(event{at: d.m.w.now + uniformDelay(d.m.rand, 0, 5*time.Second), kind: evObserved, m: d.m, life: d.life, ref: in})
		return
	}
	if o := d.work[dir.uid]; d.betweenBoots(dir) && o != nil && !o.killing {
		return
	}
	d.sendObservation(core.Observed{Reports: []vmm.Report{d.m.buildReport(dir)}})
	if o := d.work[dir.uid]; o != nil && o.killing && !dir.hasProcess() {
		d.finishAction(o.uid, o.queue[0].ID, "")
	}
}

// sendInventory sends the first observation of a new daemon, with all VMs, lease pages and volumes.
func (d *Daemon) sendInventory() {
	d.m.removeIncompleteSnapshots()
	in := core.Observed{Inventory: true, Facts: d.m.w.mutateFacts(d.m.hostFacts())}
	d.m.dirs.Scan(func(_ string, dir *vmDir) bool {
		dir.adoptVM()
		d.adoptWarm(dir)
		if !mutant.On("BlindInventory") || !dir.hasProcess() {
			in.Reports = append(in.Reports, d.m.buildReport(dir))
		}
		return true
	})
	for _, p := range sortedValues(d.m.pages) {
		in.Pages = append(in.Pages, *p)
	}
	in.Volumes = d.volumeInventory()
	d.observedAt = d.m.w.now + uniformDelay(d.m.rand, time.Millisecond, 2*time.Second)
	d.m.w.push(event{at: d.observedAt, kind: evObserved, m: d.m, life: d.life, ref: in})
}

// adoptVM recovers the migration and lease of a VM that an earlier daemon started. A request of that
// daemon may still be on its way to the shim.
func (d *vmDir) adoptVM() {
	d.adoptMove()
	if s := d.shim; s != nil && !s.paused && (s.machine.Phase == shim.Running || s.machine.Phase == shim.Sweeping) {
		d.resolveLease(s.machine.State())
	}
}

// buildReport returns the state of a VM as a real adapter could observe it.
func (m *Machine) buildReport(dir *vmDir) vmm.Report {
	r := vmm.Report{}
	if dir.start != nil {
		r.Instance, r.RunGeneration, r.SpecGeneration = dir.start.Instance, dir.runGeneration, dir.specGeneration
	} else {
		r.Instance.UID = dir.uid
	}
	r.Restored = dir.restored
	if now, ok := m.dirs.Get(dir.uid); !ok || now != dir {
		r.Liveness = vmm.Absent
		if ok {
			return m.buildReport(now)
		}
		return r
	}
	dir.describeDisks(&r)
	if dir.hasProcess() || mutant.On("DeadIsAlive") {
		r.Liveness = vmm.Alive
		g := dir.guest
		r.Ready = g != nil && g.ready && !g.dying && g.incoming == 0 && dir.handedOver == 0
		r.HandedOver = dir.handedOver
		switch {
		case dir.incoming && g == nil:
			r.Incoming = max(dir.incomingState, vmm.Opening)
		case g != nil:
			r.Incoming = g.incoming
			if s := g.sending; s != nil {
				r.Outgoing = vmm.Outgoing{Migration: s.id, Failed: s.failed != "", Message: s.failed, SentBytes: uint64(pieces - s.left), LeftBytes: uint64(s.left), ExpectedDowntimeMs: 7}
			}
		}
		r.Paused = r.Ready && dir.guest.paused
		r.DiskFull = r.Paused && dir.guest.diskFull
		r.Warm = r.Ready && dir.guest.warm
		if dir.balloon {
			r.BootMiB, r.MemoryMiB = dir.bootMiB, dir.memoryMiB
		}
		b := dir.looserLease()
		r.Lease, r.LeaseMs, r.Epoch, r.PendingLeaseMs = b.class, b.ms, b.epoch, dir.pendingMs
		if b != dir.bound {
			r.PendingLeaseMs = max(r.PendingLeaseMs, dir.bound.ms)
		}
		return r
	}
	r.Liveness, r.HandedOver, r.NeverRun = vmm.Down, dir.handedOver, !dir.ran
	switch {
	case dir.startFailure != nil:
		r.Exit = dir.startFailure
	case dir.exit == nil && dir.reason == interrupted:
		r.Exit = &vmm.Exit{Code: 1, Reason: interrupted, Message: "its daemon ended while it was started from its saved boot"}
	case dir.exit != nil:
		r.Exit = exitReport(*dir.exit)
		if dir.reason != "" {
			r.Exit.Reason = dir.reason
		}
	case dir.bootID != "" && dir.bootID != m.bootID:
		r.Exit = &vmm.Exit{Code: 137, Reason: "HostRestarted", Message: "its host was restarted, or lost power, while it ran"}
	case dir.reason == "Lapsed" || m.hasLapsed(dir):
		dir.reason = "Lapsed" // the real record keeps the exit, also after the page is deleted
		r.Exit = &vmm.Exit{Code: 137, Reason: "Lapsed", Message: "the lease of its host passed"}
	}
	if dir.bootID == m.bootID {
		dir.bootID = ""
	}
	return r
}

// hasLapsed reports whether the lease page that the shim last published has expired.
func (m *Machine) hasLapsed(d *vmDir) bool {
	if d.state == nil {
		return false
	}
	p := m.pages[d.state.Page]
	return p != nil && p.Deadline <= uint64(m.bootTime())
}

// exitReport converts a shim's exit record to a vmm.Exit.
func exitReport(e shim.Exit) *vmm.Exit {
	out := &vmm.Exit{Code: int32(e.Code), Message: e.Error}
	if e.Signal != 0 {
		out.Code = int32(128 + e.Signal)
	}
	switch e.Reason {
	case shim.ReasonExited, shim.ReasonKilled:
		out.Reason = "Exited"
	case shim.ReasonSignaled:
		out.Reason = "Crashed"
	case shim.ReasonLapsed:
		out.Reason = "Lapsed"
	default:
		out.Reason = "BootFailed"
	}
	if out.Message == "" {
		out.Message = fmt.Sprintf("the guest ended with code %d", out.Code)
	}
	return out
}

// countProbe records the result of a probe. Failures during the start period count only after a
// first success. Failures that the host may have caused never count.
func (g *guest) countProbe(h *logv1.Health, d vmm.Done) {
	const late = int64(time.Second) // the daemon may get the result this much later
	g.failureThreshold = h.GetUnhealthyThreshold()
	switch {
	case d.Err == "":
		g.failedProbes, g.answered = 0, true
	case d.Unknown, !g.answered && g.m.bootTime()-g.readyAt+late < int64(h.GetStartPeriodMs())*int64(time.Millisecond):
	default:
		g.failedProbes++
	}
}
