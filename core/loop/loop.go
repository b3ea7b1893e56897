// Package loop connects a core.Node with its inputs and outputs.
//
//	ticks, messages, requests ──► Inbox ──► batch ──► Node.Step ──► core.Env
//
// A [Loop] takes all waiting inputs as one batch, reads the clock once for them, and dispatches the outputs of each
// step without waiting for their effects. The package starts no goroutine: the daemon calls [Loop.Step] from one of its
// own, and the simulator from its queue of events.
package loop

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
)

// Loop steps one node. View and Recent are safe for concurrent use, and the other methods are not.
type Loop struct {
	// OnStep, if set, is called after each step, before its output is dispatched.
	OnStep func(core.Input, core.Output)

	node  *core.Node
	env   core.Env
	inbox *Inbox

	batch []core.Input
	next  int       // the position in batch of the next input
	now   core.Time // of all steps of batch

	// view is a frozen copy of the node's current state, or nil. A frozen state makes the next changes
	// slower, so view is renewed only after a read.
	view        atomic.Pointer[cluster.State]
	viewWasRead atomic.Bool
	// recent is the last view, until rights change or a tick finds it outdated. The access checks of each request use it.
	recent atomic.Pointer[cluster.State]
}

// ErrClosed is the result of a step after the inbox was closed.
var ErrClosed = errors.New("the inbox is closed")

// StepError is the failure of a node, which must get no further input.
type StepError struct {
	Input core.Input
	Err   error
}

func (e *StepError) Error() string {
	return fmt.Sprintf("the node can't continue after %T: %v", e.Input, e.Err)
}

func (e *StepError) Unwrap() error { return e.Err }

// New returns the loop of a node.
func New(node *core.Node, env core.Env, inbox *Inbox) *Loop {
	return &Loop{node: node, env: env, inbox: inbox}
}

// Step passes the next input to the node, and waits for one if necessary. The error is ErrClosed or a *StepError.
func (l *Loop) Step() error {
	if !l.IsInBatch() {
		l.batch = l.inbox.TakeAll(l.batch)
		l.next = 0
		if l.batch == nil {
			return ErrClosed
		}

		// The clock is read after the inputs were taken, because no input may be newer than its time. Otherwise a
		// lease would seem older than it is, and be fenced too early.
		l.now = ReadTime(l.env.Clock)
	}

	in := l.batch[l.next]
	l.next++
	if err := l.stepNode(in); err != nil {
		return err
	}

	if !l.IsInBatch() {
		l.renewViews()
	}
	return nil
}

// IsInBatch reports whether inputs have left the inbox, and still wait for their steps.
func (l *Loop) IsInBatch() bool { return l.next < len(l.batch) }

// View returns a frozen copy of the node's current state, or nil. A call makes the loop renew that copy.
func (l *Loop) View() *cluster.State {
	l.viewWasRead.Store(true)
	return l.view.Load()
}

// Recent returns a frozen state, or nil. The state has each change of rights, and may lack the other changes since
// the last tick.
func (l *Loop) Recent() *cluster.State { return l.recent.Load() }

// Close closes the inbox, and drops the frozen states.
func (l *Loop) Close() {
	l.inbox.Close()
	l.view.Store(nil)
	l.recent.Store(nil)
}

// ReadTime returns the time for a step.
func ReadTime(c core.Clock) core.Time { return core.Time{Boot: c.Now(), Wall: c.Wall()} }

// stepNode passes one input to the node, and dispatches the outputs.
func (l *Loop) stepNode(in core.Input) error {
	out, err := l.node.Step(l.now, in)
	if err != nil {
		return &StepError{Input: in, Err: err}
	}

	// This precedes the replies, so that a client reads its own writes.
	l.dropOutdatedViews(in)

	if l.OnStep != nil {
		l.OnStep(in, out)
	}
	if out.Write != nil {
		l.env.Disk.Write(*out.Write)
	}
	for _, message := range out.Messages {
		l.env.Network.Send(message)
	}
	for _, action := range out.Actions {
		l.env.Hypervisor.Do(action)
	}
	for _, reply := range out.Replies {
		l.env.Clients.Reply(reply)
	}
	return nil
}

// dropOutdatedViews clears view if the state has changed since it was frozen. recent lasts until the next tick,
// unless the change concerns rights.
func (l *Loop) dropOutdatedViews(in core.Input) {
	recent := l.recent.Load()
	if recent == nil || recent.Revision() == l.node.State().Revision() {
		return
	}
	l.view.Store(nil)

	_, isTick := in.(core.Tick)
	rightsChanged := recent.Revision() < l.node.State().RightsRevision()
	if isTick || rightsChanged {
		l.recent.Store(nil)
	}
}

// renewViews freezes the state if the view is missing, and a client has asked for one.
func (l *Loop) renewViews() {
	if l.view.Load() != nil {
		return
	}
	if wasRead := l.viewWasRead.Swap(false); wasRead {
		l.view.Store(l.node.View())
		l.recent.Store(l.node.View())
	}
}
