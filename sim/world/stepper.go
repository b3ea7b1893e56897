package world

import (
	"errors"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/loop"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
)

// stepper drives the real loop of a daemon. While a step takes its time, further inputs wait in the real inbox.
type stepper struct {
	Loop  *loop.Loop
	inbox *loop.Inbox
	// blocked has the messages and requests whose goroutines would wait for room in the inbox.
	blocked  []core.Input
	tickedAt int64 // the BOOTTIME of the last step with a tick
	isBusy   bool
	work     int // of the last step
}

func (d *Daemon) startLoop() {
	machine := nodeEnv{d}
	d.inbox = loop.NewInbox()
	d.Loop = loop.New(d.Node, core.Env{Clock: machine, Disk: machine, Network: machine, Hypervisor: machine, Clients: machine}, d.inbox)
	d.Loop.OnStep = d.onStep
}

// backlog returns the number of inputs that wait for a batch.
func (d *Daemon) backlog() int { return d.inbox.Len() + len(d.blocked) }

func (d *Daemon) isAlive() bool { return d.Machine.Daemon == d }

// stepNode queues an input. An idle daemon takes the step at once.
func (d *Daemon) stepNode(in core.Input) {
	if !d.isBusy {
		d.inbox.Put(in)
		d.runLoop()
		return
	}

	_, isMessage := in.(core.Receive)
	_, isRequest := in.(core.Request)
	mayBlock := isMessage || isRequest
	switch {
	case !mayBlock || d.backlog() < loop.InboxCapacity:
		d.inbox.Put(in)
	case isMessage && len(d.blocked) >= maxHeld:
		d.Machine.w.CountEvent("MessageShed")
	default:
		d.blocked = append(d.blocked, in)
	}
}

// runLoop takes steps until no input waits, or until one of them takes time.
func (d *Daemon) runLoop() {
	m := d.Machine
	d.isBusy = true
	for d.isAlive() && (d.Loop.IsInBatch() || d.inbox.Len() > 0) {
		m.w.stepping = m
		err := d.Loop.Step()
		m.w.stepping = nil
		if failure, hasFailed := errors.AsType[*loop.StepError](err); hasFailed {
			d.stopAfter(failure)
			return
		}

		for len(d.blocked) > 0 && d.inbox.Len() < loop.InboxCapacity {
			d.inbox.Put(d.blocked[0])
			d.blocked = d.blocked[1:]
		}
		if m.WorkTime > 0 {
			d.RunLater(int64(d.work)*int64(m.WorkTime), d.runLoop)
			return
		}
	}
	d.isBusy = false
}

// workOf estimates the work in a step: a unit for the step, and one for each message, entry, command and record in it.
func workOf(in core.Input, out *core.Output) int {
	work := 1 + len(out.Messages) + len(out.Actions) + len(out.Replies) + len(out.Applied)
	if out.Write != nil {
		work += len(out.Write.Ops)
	}
	if received, ok := in.(core.Receive); ok {
		work += len(received.Raft.GetEntries()) + len(received.Envelope.GetForward().GetCommands())
	}
	return work
}

// stopAfter ends a daemon whose node has failed.
func (d *Daemon) stopAfter(failure *loop.StepError) {
	m := d.Machine
	switch {
	case errors.Is(failure, core.ErrOutdated):
		Emit(m.w, ServerRefused{m, failure.Input.(core.Receive).Envelope.GetServerList()})
		m.StopDaemon(false)
		m.RestartDaemon(int64(5 * time.Second))
	case errors.Is(failure, core.ErrBehind):
		m.StopDaemon(true)
		m.retryOutdatedBinary()
	default:
		m.w.FailRun("a node stops only when its disk does", "%s: %s: %v", m.Name, trace.Describe(failure.Input), failure.Err)
		m.StopDaemon(true)
	}
}

// onStep shows a step to the checkers and to the router, before the loop dispatches its output.
func (d *Daemon) onStep(in core.Input, out core.Output) {
	m := d.Machine
	m.w.stepping = nil
	m.w.Steps++
	d.work = workOf(in, &out)
	d.timeRequests(in)
	Emit(m.w, NodeStepped{d, in, out})

	if received, ok := in.(core.Receive); ok && received.Envelope.GetGrant().GetPromoted() {
		d.RunLater(chance.Uniform(m.Rand, time.Millisecond, time.Second), d.becomeServer)
	}
	d.publishState(out.Applied)
	d.updateRouter(&out)
}

// nodeEnv is the core.Env of a daemon. The daemon can crash before and after each output, and the rest is then dropped.
type nodeEnv struct{ *Daemon }

func (e nodeEnv) Now() int64 {
	e.steppedAt = e.Machine.BootTime()
	return e.steppedAt
}

func (e nodeEnv) Wall() int64 { return e.Machine.Clock.WallTime(e.Machine.w.Now) }

func (e nodeEnv) survives(point string) bool { return e.isAlive() && !e.Machine.crashesAt(point) }

func (e nodeEnv) Write(batch core.Batch) {
	if e.survives(crashpoint.Write.Before) && e.writeBatch(batch) {
		e.Machine.crashesAt(crashpoint.Write.After)
	}
}

func (e nodeEnv) Send(message core.Message) {
	if e.survives(crashpoint.Send.Before) {
		e.Machine.w.sendMessage(e.Machine, &message)
		e.Machine.crashesAt(crashpoint.Send.After)
	}
}

func (e nodeEnv) Do(action vmm.Action) {
	if e.survives(crashpoint.Dispatch.Before) {
		e.dispatchAction(action)
		e.Machine.crashesAt(crashpoint.Dispatch.After)
	}
}

func (e nodeEnv) Reply(reply core.Reply) {
	if e.survives(crashpoint.Reply.Before) {
		e.sendReply(reply)
		e.Machine.crashesAt(crashpoint.Reply.After)
	}
}

// StepTime returns the BOOTTIME that the node has got with its last step.
func (d *Daemon) StepTime() int64 { return d.steppedAt }
