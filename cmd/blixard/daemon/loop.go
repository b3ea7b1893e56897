package daemon

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/loop"
)

// nodeLoop is the only goroutine that uses a node. It runs a loop.Loop, and publishes the node's status.
type nodeLoop struct {
	*loop.Loop
	node   *core.Node
	inbox  *loop.Inbox
	status atomic.Pointer[core.Status]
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

func newLoop(node *core.Node, env core.Env, in *loop.Inbox) *nodeLoop {
	l := &nodeLoop{Loop: loop.New(node, env, in), node: node, inbox: in, done: make(chan struct{})}
	l.publishStatus()
	return l
}

// run steps the node until the inbox is closed or a step fails.
func (l *nodeLoop) run() {
	defer close(l.done)
	defer l.Close()

	for {
		err := l.Step()
		if errors.Is(err, loop.ErrClosed) {
			return
		}
		if err != nil {
			l.err = err
			return
		}

		if !l.IsInBatch() {
			l.publishStatus()
		}
	}
}

// publishStatus stores the node's status for other goroutines.
func (l *nodeLoop) publishStatus() {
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
func sendTicks(in *loop.Inbox, stop <-chan struct{}) {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
			in.Put(core.Tick{})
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
