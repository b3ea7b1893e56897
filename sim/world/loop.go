package world

import (
	"runtime/debug"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

func (w *World) push(e queued) { w.queue.push(e) }

// RunLater schedules f after a delay in nanoseconds.
func (w *World) RunLater(after int64, f func()) {
	w.push(queued{at: w.Now + after, kind: evCall, ref: f})
}

// ScheduleFault is like RunLater, for a function that injects a fault.
func (w *World) ScheduleFault(after int64, f func()) {
	w.push(queued{at: w.Now + after, kind: evFault, ref: f})
}

// ScheduleOperation is like RunLater, for a function that begins an operation of a client.
func (w *World) ScheduleOperation(after int64, f func()) {
	w.push(queued{at: w.Now + after, kind: evOperation, ref: f})
}

// ScheduleTimeout is like RunLater, for a function that ends an attempt of a client.
func (w *World) ScheduleTimeout(after int64, attempt uint64, f func()) {
	w.push(queued{at: w.Now + after, kind: evRetry, n: attempt, ref: f})
}

// RunLater calls f after a delay in nanoseconds, whatever happens to the machine. The trace names the machine.
func (m *Machine) RunLater(after int64, f func()) {
	m.w.push(queued{at: m.w.Now + after, kind: evCall, m: m, ref: f})
}

// RunFor lets time pass.
func (w *World) RunFor(d time.Duration) {
	if d < 0 {
		panic("sim: time would run backwards")
	}
	w.RunUntil(d, func() bool { return false })
}

// RunUntil runs the world until cond holds, for at most d, and reports whether it holds. The
// condition is checked after every event.
func (w *World) RunUntil(d time.Duration, cond func() bool) bool {
	defer func() { w.stopped = w.IsOver() }()

	end := w.Now + int64(d)
	if w.Config.Until > 0 {
		end = min(end, int64(w.Config.Until))
	}

	for !w.IsOver() {
		if cond() {
			return true
		}
		if !w.queue.IsDue(end) {
			w.Now = end
			return cond()
		}
		w.runEvent(w.queue.Pop())
	}
	return false
}

// IsOver reports whether the run has failed or reached its configured end.
func (w *World) IsOver() bool {
	isAtLastTime := w.Config.Until > 0 && w.Now >= int64(w.Config.Until)
	isAtLastEvent := w.Config.UntilEvent > 0 && w.trace.Events >= w.Config.UntilEvent
	return w.Failure != nil || isAtLastTime || isAtLastEvent
}

// runEvent advances the time to an event, and handles it if its target can receive it.
func (w *World) runEvent(e queued) {
	if e.at < w.Now {
		panic("sim: time goes back")
	}
	w.Now = e.at
	w.varyStreams()

	if e.m != nil && e.kind.needsAwakeMachine() {
		if e.m.AsleepUntil > w.Now {
			e.at = e.m.AsleepUntil
			w.push(e)
			return
		}
		if !w.admitEvent(&e) {
			return
		}
	}

	w.trace.Events++
	w.hashEvent(&e)
	Emit(w, EventBegun{w.fingerprintOf(&e)})
	if w.Failure != nil {
		return
	}

	defer func() {
		if r := recover(); r != nil {
			w.stepping = nil
			w.FailRun(Panicked, "%s of %v: %v\n%s", e.kind, NameOf(e.m), r, debug.Stack())
		}
	}()
	w.dispatchEvent(e)
	Emit(w, EventHandled{e.m})
}

// runInline handles an event immediately, as the last effect of the current one. admitEvent may drop
// or hold it.
func (w *World) runInline(e queued) {
	e.at = w.Now
	if w.admitEvent(&e) {
		w.hashEvent(&e)
		w.dispatchEvent(e)
	}
}

// admitEvent reports whether the target of an event can receive it now. The events of a paused
// daemon are held.
func (w *World) admitEvent(e *queued) bool {
	m := e.m
	switch e.kind {
	case evDurable, evBoot:
		return m.On && e.owner == m.Boots
	case evShim, evPoll, evTimer:
		s := e.ref.(*Shim)
		return m.On && s.Dir.Shim == s
	case evReap:
		guest := e.ref.(*Guest)
		return m.On && guest.Dir.zombie == guest
	case evReady, evLoaded, evExit, evDead:
		guest := e.ref.(*Guest)
		if !m.On || guest.Dir.Guest != guest {
			return false
		}
		if guest.Suspended && e.kind != evDead {
			guest.held = append(guest.held, *e)
			return false
		}
		return true
	}

	// All other kinds are for the daemon.
	daemon := m.Executor()
	if daemon == nil || daemon.PID != e.owner {
		return false
	}
	if daemon.Paused {
		daemon.holdEvent(*e)
		return false
	}
	return !w.postponeForDisk(*e)
}

func (w *World) dispatchEvent(e queued) {
	m := e.m
	switch e.kind {
	case evTick:
		w.push(queued{at: w.Now + m.tickInterval(), kind: evTick, m: m, owner: e.owner})
		m.Daemon.stepNode(core.Tick{})
	case evReceive:
		w.receivePacket(m, e.ref.(*Packet))
	case evPeerLost:
		w.LogEvent(m, core.PeerLost{Peer: e.n})
		m.Daemon.stepNode(core.PeerLost{Peer: e.n})
	case evSnapshotSent:
		m.Daemon.stepNode(core.SnapshotSent{To: e.n >> 1, OK: e.n&1 == 1})
	case evWrote:
		m.Daemon.stepNode(core.Wrote{Seq: e.n})
	case evRequest:
		m.Daemon.acceptRequest(e.ref.(*Request))
	case evRequestEnd:
		m.Daemon.checkAnswered(e.n)
	case evObserve:
		m.Executor().observeVM(e.ref.(*Dir))
	case evObserved:
		in := e.ref.(core.Observed)
		w.LogEvent(m, in)
		Emit(w, HostObserved{m, in})
		m.Executor().takeObservation(in)
	case evAction:
		m.Executor().runNextAction(e.ref.(*actionQueue))
	case evBuilt:
		m.Daemon.finishBuild(e.ref.(buildResult))
	case evProbed:
		m.Daemon.finishProbe(e.ref.(probe))
	case evRoots:
		m.Daemon.checkRoots(e.n)
	case evExtend:
		m.Daemon.extendLeases(e.ref.(vmm.Action))
	case evSaved:
		m.Daemon.finishSnapshot(e.ref.(*snapshotSave), "")
	case evPrune:
		m.Daemon.pruneSnapshots(e.ref.(vmm.Action))
	case evTimeout:
		m.Executor().handleTimeout(e.ref.(*actionQueue), e.n)

	case evDurable:
		m.finishWrite(e.n)
	case evBoot:
		m.StartDaemon()
	case evShim:
		e.ref.(*Shim).stepMachine()
	case evPoll:
		e.ref.(*Shim).finishPoll(e.n)
	case evTimer:
		e.ref.(*Shim).fireTimer(e.n)
	case evReady:
		w.handleReady(e)
	case evLoaded:
		e.ref.(*Guest).finishLoad()
	case evExit:
		e.ref.(*Guest).handleExit(int(e.n))
	case evDead:
		e.ref.(*Guest).TerminateWith(shim.Status{Signal: int(e.n)})
	case evReap:
		e.ref.(*Guest).reapProcess()

	case evArrive:
		w.deliverPacket(m, int(e.n), e.ref.(*Packet))
	case evFaultEnd:
		w.endFault(e.ref.(*activeFault))
	case evDeliver:
		w.DeliverRequest(e.ref.(*Request))
	case evCall, evAdapterCall, evReconcile, evFault, evOperation, evResponse, evRetry:
		e.ref.(func())()
	case evWake:
	default:
		panic("sim: unknown kind of event: " + e.kind.String())
	}
}

// handleReady marks the guest of an evReady as up, or repeats the event while the guest waits for a replicated disk.
func (w *World) handleReady(e queued) {
	guest := e.ref.(*Guest)
	if w.Replicator.IsWaiting(guest) {
		e.at += int64(300 * time.Millisecond)
		w.push(e)
		return
	}

	guest.Ready = true
	guest.ReadyAt = e.m.BootTime()
	guest.FinishBootLater()
	guest.startKernelAgent()
	e.m.NotifyChange(guest.Dir)
}
