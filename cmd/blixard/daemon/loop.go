package daemon

import (
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
)

// loop is the only goroutine that uses a node. The loop passes each input to Step, and dispatches
// the outputs without waiting for them; see core.Env.
type loop struct {
	node   *core.Node
	env    core.Env
	inbox  *inbox
	status atomic.Pointer[core.Status]
	// view is a frozen copy of the node's current state, or nil. A frozen state makes the next changes
	// slower, so view is renewed only after a read.
	view        atomic.Pointer[cluster.State]
	viewWasRead atomic.Bool
	// recent is the last view, until rights change or a tick finds it outdated. The access checks of each request use it.
	recent atomic.Pointer[cluster.State]
	// onStep, if set, is called with the output of every step.
	onStep func(core.Output)
	// onStatus, if set, is called with the previous status and the new one after each batch of steps.
	onStatus func(before, after *core.Status)
	// onRemoved, if set, is called once when the cluster has removed this node.
	onRemoved func()
	// onPromoted, if set, is called once when the cluster has made this host a server.
	onPromoted func()
	done       chan struct{} // closed when run has ended
	err        error         // the fatal error, if any; valid after done
}

// tickInterval is the value of core.Config.Tick.
const tickInterval = 100 * time.Millisecond

func newLoop(node *core.Node, env core.Env, in *inbox) *loop {
	l := &loop{node: node, env: env, inbox: in, done: make(chan struct{})}
	l.publishStatus()
	return l
}

// run steps the node until the inbox is closed or a step fails.
func (l *loop) run() {
	defer close(l.done)
	defer l.view.Store(nil)
	defer l.recent.Store(nil)

	var batch []core.Input
	for {
		batch = l.inbox.takeAll(batch)
		if batch == nil {
			return
		}

		// The clock is read after the inputs were taken, because no input may be newer than its time. Otherwise a
		// lease would seem older than it is, and be fenced too early.
		now := readTime(l.env.Clock)
		for _, in := range batch {
			if err := l.stepNode(now, in); err != nil {
				l.err = err
				l.inbox.close()
				return
			}
		}

		l.publishStatus()
		l.renewViews()
	}
}

// stepNode passes one input to the node, and dispatches the outputs.
func (l *loop) stepNode(now core.Time, in core.Input) error {
	out, err := l.node.Step(now, in)
	if err != nil {
		return fmt.Errorf("the node can't continue after %T: %w", in, err)
	}

	// This precedes the replies, so that a client reads its own writes.
	l.dropOutdatedViews(in)

	if l.onStep != nil {
		l.onStep(out)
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
func (l *loop) dropOutdatedViews(in core.Input) {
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

// renewViews freezes the state if there is no view, and a client has asked for one.
func (l *loop) renewViews() {
	if l.view.Load() != nil {
		return
	}
	if wasRead := l.viewWasRead.Swap(false); wasRead {
		l.view.Store(l.node.View())
		l.recent.Store(l.node.View())
	}
}

// publishStatus stores the node's status for other goroutines.
func (l *loop) publishStatus() {
	status := l.node.Status()
	before := l.status.Swap(&status)
	if l.onStatus != nil {
		l.onStatus(before, &status)
	}

	if status.Removed && l.onRemoved != nil {
		l.onRemoved()
		l.onRemoved = nil
	}
	if status.Promoted && l.onPromoted != nil {
		l.onPromoted()
		l.onPromoted = nil
	}
}

// sendTicks puts a Tick into the inbox every tickInterval, until stop is closed.
func sendTicks(in *inbox, stop <-chan struct{}) {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
			in.put(core.Tick{})
		case <-stop:
			return
		}
	}
}

// bootClock gives the node the time of CLOCK_BOOTTIME, which continues while the machine is suspended.
type bootClock struct{}

func (bootClock) Now() int64 {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		panic(fmt.Sprintf("CLOCK_BOOTTIME cannot be read: %v", err)) // Linux has had it since 2.6.39
	}
	return t.Nano()
}

func (bootClock) Wall() int64 { return time.Now().UnixNano() }

func readTime(c core.Clock) core.Time { return core.Time{Boot: c.Now(), Wall: c.Wall()} }
