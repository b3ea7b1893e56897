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
		if batch = l.inbox.takeAll(batch); batch == nil {
			return
		}
		// No input may be newer than its time: a lease would seem older than it is, and be fenced too early.
		now := readTime(l.env.Clock)
		for _, in := range batch {
			if err := l.stepNode(now, in); err != nil {
				l.err = err
				l.inbox.close()
				return
			}
		}
		l.publishStatus()
		if l.view.Load() == nil && l.viewWasRead.Swap(false) {
			l.view.Store(l.node.View())
			l.recent.Store(l.node.View())
		}
	}
}

func (l *loop) stepNode(now core.Time, in core.Input) error {
	out, err := l.node.Step(now, in)
	if err != nil {
		return fmt.Errorf("the node can't continue after %T: %w", in, err)
	}
	if v := l.recent.Load(); v != nil && v.Revision() != l.node.State().Revision() { // before the replies, so that a client reads its own writes
		l.view.Store(nil)
		if in == (core.Tick{}) || v.Revision() < l.node.State().RightsRevision() {
			l.recent.Store(nil)
		}
	}
	if l.onStep != nil {
		l.onStep(out)
	}
	if out.Write != nil {
		l.env.Disk.Write(*out.Write)
	}
	for _, m := range out.Messages {
		l.env.Network.Send(m)
	}
	for _, a := range out.Actions {
		l.env.Hypervisor.Do(a)
	}
	for _, r := range out.Replies {
		l.env.Clients.Reply(r)
	}
	return nil
}

// publishStatus stores the node's status for other goroutines.
func (l *loop) publishStatus() {
	s := l.node.Status()
	l.status.Store(&s)
	if s.Removed && l.onRemoved != nil {
		l.onRemoved()
		l.onRemoved = nil
	}
	if s.Promoted && l.onPromoted != nil {
		l.onPromoted()
		l.onPromoted = nil
	}
}

// sendTicks puts a Tick into the inbox every tickInterval, until stop is closed.
func sendTicks(in *inbox, stop <-chan struct{}) {
	t := time.NewTicker(tickInterval)
	defer t.Stop()
	for {
		select {
		case <-t.C:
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
