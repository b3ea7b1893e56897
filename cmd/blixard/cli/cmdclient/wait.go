package cmdclient

import (
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// GoneReason explains the failure of a wait whose resource no longer exists.
const GoneReason = "the resource was deleted during the wait"

// Wait describes how to poll a resource of type T until a change is complete.
type Wait[T any] struct {
	poller
	last T // as last seen; the zero value once the resource is gone
}

// poller is the part of a Wait that doesn't depend on the type of the resource.
type poller struct {
	what string // such as "create web"
	next string // the advice if the wait ends early
	// get fetches the current state, and may block until the state changes, for at most maxWait.
	get  func(maxWait time.Duration) error
	done func() (state string, done bool, err error) // evaluates the result of get
	// detail returns extra progress text, shown on a terminal if this is the only wait. close releases
	// its resources. Both may be nil.
	detail func() string
	close  func()

	state    string // as last seen
	throttle output.Throttle
	ended    bool
	err      error
}

// NewWait returns a wait that calls get and then done. For a deleted resource, get returns the zero
// value or a NotFound error.
func NewWait[T any](what, next string, get func() (T, error), done func(T) (state string, ended bool, err error)) *Wait[T] {
	w := &Wait[T]{poller: poller{what: what, next: next}}
	w.get = func(time.Duration) error {
		now, err := get()
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return err
		}
		w.last = now
		return nil
	}
	w.done = func() (string, bool, error) { return done(w.last) }
	return w
}

// Await waits alone, and returns the changed resource.
func (w *Wait[T]) Await(cli *Client) (T, error) {
	cli.awaitAll([]*poller{&w.poller})
	return w.last, w.err
}

// Change returns a change for ChangeAll that waits with w. The argument of show is false with --no-wait.
func (w *Wait[T]) Change(show func(complete bool) output.Result) *Change {
	return &Change{wait: &w.poller, show: func() output.Result { return show(w.ended) }}
}

// The time between two updates of the progress grows from firstPollInterval to maxPollInterval.
const (
	firstPollInterval = 20 * time.Millisecond
	maxPollInterval   = 500 * time.Millisecond
)

// awaitAll waits until each change is done or has failed, and shows the progress. The wait continues
// while no server answers or the cluster has no leader.
func (cli *Client) awaitAll(all []*poller) {
	progress := cli.NewProgress()
	defer closeAll(all) // it may print warnings
	defer progress.Clear()

	start := time.Now()
	for interval := firstPollInterval; ; interval = min(interval*3/2, maxPollInterval) {
		roundStart := time.Now()
		waiting := cli.pollAll(all, roundStart)
		if len(waiting) == 0 {
			return
		}

		if progress.IsVisible() {
			progress.Set("%s", progressLine(waiting, len(all), time.Since(start)))
		} else {
			cli.logStates(waiting)
		}

		if !ctxtime.Sleep(cli.ctx, interval-time.Since(roundStart)) {
			for _, w := range waiting {
				w.fail(cli.unfinishedError(w))
			}
			return
		}
	}
}

func closeAll(all []*poller) {
	for _, w := range all {
		if w.close != nil {
			w.close()
		}
	}
}

// fail ends the wait with an error.
func (w *poller) fail(err error) {
	w.ended = true
	w.err = err
}

// pollAll polls each change that has not ended, and returns those that still wait. Together, the polls
// block for at most maxPollInterval.
func (cli *Client) pollAll(all []*poller, roundStart time.Time) (waiting []*poller) {
	for _, w := range all {
		if w.ended {
			continue
		}
		timeLeft := max(0, maxPollInterval-time.Since(roundStart))
		cli.pollChange(w, timeLeft)
		if !w.ended {
			waiting = append(waiting, w)
		}
	}
	return waiting
}

// progressLine returns the states of the changes that still wait. total also counts those that have ended.
func progressLine(waiting []*poller, total int, elapsed time.Duration) string {
	var parts []string
	if total > 1 {
		parts = append(parts, fmt.Sprintf("%d of %d done", total-len(waiting), total))
	}
	for _, w := range waiting {
		parts = append(parts, w.what+": "+w.state)
	}

	line := fmt.Sprintf("%s (%ds)", strings.Join(parts, " | "), int(elapsed.Seconds()))
	if total == 1 && waiting[0].detail != nil {
		line += waiting[0].detail()
	}
	return line
}

// logStates prints the states that have lasted for a while, in place of a progress line.
func (cli *Client) logStates(waiting []*poller) {
	for _, w := range waiting {
		if w.throttle.ShouldPrint(w.state, time.Now()) {
			fmt.Fprintf(cli.Err, "%s: %s\n", w.what, w.state)
		}
	}
}

// pollChange fetches the state of a change once, and updates w.
func (cli *Client) pollChange(w *poller, maxWait time.Duration) {
	if w.state == "" {
		w.state = "no answer yet"
	}

	err := w.get(maxWait)
	switch {
	case err == nil:
		w.state, w.ended, w.err = w.done()
		if w.err != nil {
			w.ended = true
		}
	case cli.IsTimeUp(err):
	// awaitAll reports this, with the last state.
	case connect.CodeOf(err) == connect.CodeUnavailable:
		w.state = failure.AsFailure(err).What
	default:
		w.fail(err)
	}
}

// unfinishedError returns the error for a wait that timed out or was interrupted.
func (cli *Client) unfinishedError(w *poller) error {
	f := &failure.Failure{
		Code: failure.ExitTimeout,
		What: fmt.Sprintf("%s: not done within %s; the cluster continues", w.what, cli.timeLimit),
		Why:  "last seen: " + w.state,
		Next: w.next,
	}
	if cli.parent.Err() != nil {
		f.Code = failure.ExitInterrupted
		f.What = w.what + ": interrupted; the cluster continues"
	}
	return f
}
